//! Unwraps Debezium change events, with or without the `schema` and `payload` wrapper of Kafka Connect.

use super::logical_types::{self, Schema};
use crate::pipelines::message::LoadError;
use serde_json::Value;
use std::rc::Rc;

/// Stands for a TOASTed value that an UPDATE has not changed.
const UNAVAILABLE: &str = "__debezium_unavailable_value";
/// The same in an array of UUIDs: the name-based UUID of that string.
const UNAVAILABLE_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
/// The lengths of a placeholder as JSON, in any of its encodings.
const PLACEHOLDER_BYTES: std::ops::Range<usize> = UNAVAILABLE.len()..200;
const MAX_CACHED_SCHEMAS: usize = 8;
const FEATURE_NOT_SUPPORTED: &str = "0A000";

pub enum Event<'a> {
    Change(Change<'a>),
    Tombstone,
    /// A logical decoding message, which changes no row.
    Other,
}

pub struct Change<'a> {
    /// `c`, `r`, `u` or `d`.
    pub op: &'a str,
    /// The event without its schema.
    pub envelope: &'a str,
    /// The new row, or the old one of a delete, as a JSON object with decoded values.
    pub row: String,
    /// Whether unavailable values have been left out of `row`.
    pub is_partial: bool,
}

#[derive(Default)]
pub struct Decoder {
    schemas: Vec<(String, Rc<Schema>)>,
}

impl Decoder {
    pub fn event<'a>(&mut self, message: &'a str) -> Result<Event<'a>, Box<LoadError>> {
        let (schema, envelope) = self.unwrap(message)?;
        if envelope == "null" {
            return Ok(Event::Tombstone);
        }
        let [op, before, after] = members(envelope, ["op", "before", "after"])?;
        let op = op.unwrap_or_default().trim_matches('"');
        let (name, image) = match op {
            "c" | "r" | "u" => ("after", after),
            "d" => ("before", before),
            "m" => return Ok(Event::Other),
            "t" => return Err(LoadError::rejected(FEATURE_NOT_SUPPORTED, "Debezium TRUNCATE events are not applied")),
            _ => return Err(LoadError::invalid("not a Debezium change event: \"op\" must be c, r, u or d")),
        };
        match image.filter(|image| image.starts_with('{')) {
            Some(image) => {
                let (row, is_partial) = decode_row(image, schema.as_ref().and_then(|schema| schema.field(name)))?;
                Ok(Event::Change(Change { op, envelope, row, is_partial }))
            }
            None => Err(LoadError::invalid(format!("Debezium event \"{op}\" has no object in \"{name}\""))),
        }
    }

    /// Decodes a message key that is a JSON object.
    pub fn key(&mut self, key: &str) -> Result<String, Box<LoadError>> {
        let (schema, payload) = self.unwrap(key)?;
        Ok(decode_row(payload, schema.as_deref())?.0)
    }

    fn unwrap<'a>(&mut self, message: &'a str) -> Result<(Option<Rc<Schema>>, &'a str), Box<LoadError>> {
        let [Some(text), Some(payload)] = members(message, ["schema", "payload"])? else { return Ok((None, message)) };
        if let Some((_, schema)) = self.schemas.iter().find(|cached| cached.0 == text) {
            return Ok((Some(schema.clone()), payload));
        }
        let schema = serde_json::from_str::<Option<Schema>>(text);
        let schema =
            schema.map_err(|error| LoadError::invalid(format!("invalid Kafka Connect schema: {error}")))?.map(Rc::new);
        self.schemas.truncate(MAX_CACHED_SCHEMAS - 1);
        self.schemas.splice(..0, schema.clone().map(|schema| (text.to_owned(), schema)));
        Ok((schema, payload))
    }
}

fn members<'a, const N: usize>(object: &'a str, names: [&str; N]) -> Result<[Option<&'a str>; N], Box<LoadError>> {
    let mut found = [None; N];
    orochi_formats::members(object, |name, value| {
        if let Some(index) = names.iter().position(|wanted| *wanted == name) {
            found[index] = Some(value);
        }
    })?;
    Ok(found)
}

/// Returns the decoded object, and whether it lacks unavailable values.
fn decode_row(image: &str, schema: Option<&Schema>) -> Result<(String, bool), Box<LoadError>> {
    let (mut row, mut is_partial, mut error) = (String::from("{"), false, None);
    orochi_formats::members(image, |name, value| {
        if PLACEHOLDER_BYTES.contains(&value.len())
            && serde_json::from_str(value).is_ok_and(|value| is_placeholder(&value))
        {
            is_partial = true;
            return;
        }
        let decoded = match schema.and_then(|schema| schema.field(name)) {
            Some(schema) => schema.decode(value).unwrap_or_else(|| {
                error = Some(LoadError::invalid(format!("field \"{name}\" is not a valid {}", schema.type_name())));
                value.into()
            }),
            None => value.into(),
        };
        let separator = if row.len() > 1 { "," } else { "" };
        row.extend([separator, &Value::from(name).to_string(), ":", &decoded]);
    })?;
    error.map_or(Ok((row + "}", is_partial)), Err)
}

/// Debezium adapts the placeholder to the column: a string, bytes, a map, or an array of it or of its bytes.
fn is_placeholder(value: &Value) -> bool {
    match value {
        Value::String(text) if text.starts_with("\\x") => *text == logical_types::bytea(UNAVAILABLE.as_bytes()),
        Value::String(text) if text.starts_with("{\"_") => {
            serde_json::from_str(text).is_ok_and(|map| is_placeholder(&map))
        }
        Value::String(text) => {
            text == UNAVAILABLE || logical_types::base64(text).is_some_and(|bytes| bytes == UNAVAILABLE.as_bytes())
        }
        Value::Array(items) if items.len() == 1 => items[0] == UNAVAILABLE_UUID || is_placeholder(&items[0]),
        Value::Array(items) => items.iter().map(Value::as_u64).eq(UNAVAILABLE.bytes().map(|byte| Some(byte.into()))),
        Value::Object(map) => map.len() == 1 && map.contains_key(UNAVAILABLE),
        _ => false,
    }
}
