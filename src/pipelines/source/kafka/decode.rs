//! Removes the framing of schema registries from keys and values, and converts Avro and headers to JSON.
//!
//! A framed message is a zero byte, a big-endian schema ID of four bytes, and the data. Alternatively a header has
//! the ID, or the byte 1 and a GUID, and the message is only the data.

use super::native::Record;
use super::registry::{Registry, Schema, SchemaId};
use crate::pipelines::source::{Context, Trouble};
use orochi_formats::options::Format;
use orochi_formats::typed::{Declared, bytea};
use orochi_formats::{Layout, Malformed};
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::rc::Rc;

const KEY_HEADER: &CStr = c"__key_schema_id";
const VALUE_HEADER: &CStr = c"__value_schema_id";

/// What is `None` stays as it was received.
#[derive(Default)]
pub struct Decoded {
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub layout: Option<Rc<Layout>>,
    pub error: Option<Box<Malformed>>,
}

/// JSON and its type.
type Part = (Vec<u8>, Option<Rc<Declared>>);

/// Data and its schema.
type Framed<'a> = (SchemaId, &'a [u8]);

pub struct Decoder {
    registry: Option<Registry>,
    is_avro: bool,
    /// In UTF-16, plain JSON may start with a zero byte.
    is_json: bool,
    has_raw_keys: bool,
    /// Whether an expression may refer to the key. Otherwise only tombstones and dead letters have a use for it.
    reads_keys: bool,
    /// That of the last message, which the next one probably shares.
    layout: Rc<Layout>,
}

impl Decoder {
    pub fn new(Context { format, options, .. }: &Context, layout: &Layout) -> Result<Self, Trouble> {
        Ok(Self {
            registry: options.text("schema_registry").map(|_| Registry::new(options)).transpose()?,
            is_avro: *format == Format::Avro,
            is_json: *format == Format::Json && options.text("encoding").is_none_or(|name| !name.contains("16")),
            has_raw_keys: options.text("key_format") == Some("raw"),
            reads_keys: ["mapping", "filter", "delete_when"]
                .into_iter()
                .filter_map(|name| options.json(name))
                .any(|sql| sql.to_string().to_lowercase().contains("_key")),
            layout: Rc::new(layout.clone()),
        })
    }

    /// An error is the registry's.
    #[inline]
    pub fn decode(&mut self, record: &Record) -> Result<Decoded, Trouble> {
        let is_framed = || match record.value {
            Some(value) => unframe(record, VALUE_HEADER, value).is_some(),
            None => record.key.is_some_and(|key| unframe(record, KEY_HEADER, key).is_some()),
        };
        if self.is_avro || self.is_json && is_framed() { self.decode_framed(record) } else { Ok(Decoded::default()) }
    }

    fn decode_framed(&mut self, record: &Record) -> Result<Decoded, Trouble> {
        let value = record.value.map(|value| self.part(unframe(record, VALUE_HEADER, value))).transpose()?;
        let (key, key_schema) = self.key(record)?.unzip();
        let key = key.map(|json| serde_json::from_slice::<String>(&json).map_or(json, String::into_bytes));
        let (value, schema) = match value.transpose() {
            Ok(value) => value.unzip(),
            Err(error) => return Ok(Decoded { key, error: Some(Box::new(error)), ..Decoded::default() }),
        };
        let (schema, key_schema) = (schema.flatten(), key_schema.flatten());
        if self.layout.schema != schema || self.layout.key_schema != key_schema {
            let layout = Rc::make_mut(&mut self.layout);
            (layout.schema, layout.key_schema) = (schema, key_schema);
        }
        Ok(Decoded { key, value, layout: Some(self.layout.clone()), error: None })
    }

    /// `None` if it stays as it is. Keys often use another serializer than values, and may look framed by chance.
    fn key(&mut self, record: &Record) -> Result<Option<Part>, Trouble> {
        let framed = record.key.filter(|_| !self.has_raw_keys).and_then(|key| unframe(record, KEY_HEADER, key));
        if !framed.is_some_and(|framed| self.registry.is_some() || is_json(framed)) {
            return Ok(None);
        }
        match self.part(framed) {
            Ok(key) => Ok(key.ok().filter(|(json, _)| serde_json::from_slice::<IgnoredAny>(json).is_ok())),
            Err(trouble) if self.reads_keys || record.value.is_none() => Err(trouble),
            Err(_) => Ok(None),
        }
    }

    fn part(&mut self, framed: Option<Framed>) -> Result<Result<Part, Malformed>, Trouble> {
        let Some((id, data)) = framed else {
            return Ok(Err(Malformed::Invalid(
                "invalid Avro message: no valid schema ID in its prefix or headers".into(),
            )));
        };
        let Some(registry) = &mut self.registry else { return Ok(Ok((data.into(), None))) };
        Ok(registry.schema(id)?.and_then(|schema| match schema {
            Schema::Avro(schema) => Ok((schema.to_json(data)?, Some(schema.declared.clone()))),
            Schema::Json(declared) => Ok((data.into(), Some(declared.clone()))),
        }))
    }
}

/// As in Confluent's deserializers, the last header of that name takes precedence over a prefix.
fn unframe<'a>(record: &Record, header: &CStr, message: &'a [u8]) -> Option<Framed<'a>> {
    match record.headers.iter().rfind(|(name, _)| *name == header).and_then(|(_, value)| *value) {
        Some([1, guid @ ..]) => Some((SchemaId::Guid(*guid.first_chunk()?), message)),
        Some(id) => Some((split_prefix(id)?.0, message)),
        None => split_prefix(message),
    }
}

fn split_prefix(message: &[u8]) -> Option<Framed<'_>> {
    let [0, a @ ..0x80, b, c, d, ref data @ ..] = *message else { return None };
    Some((SchemaId::Number(i32::from_be_bytes([a, b, c, d])), data))
}

fn is_json((id, data): Framed) -> bool {
    id != SchemaId::Number(0) && serde_json::from_slice::<IgnoredAny>(data).is_ok()
}

/// The headers as a JSON object, if there are any. The last of a name wins, and binary values are in `bytea` notation.
#[inline]
pub fn headers<'a>(record: &Record<'a>) -> Option<Vec<u8>> {
    record.headers.first()?;
    let text = |bytes: &'a [u8]| match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => Cow::Borrowed(text),
        _ => Cow::Owned(bytea(bytes)),
    };
    let entries = record.headers.iter().map(|(name, value)| (name.to_string_lossy(), value.map(text)));
    serde_json::to_vec(&BTreeMap::from_iter(entries)).ok()
}
