//! Unwraps Debezium change events and Kafka Connect records, with or without the `schema` and `payload` wrapper.

use super::config::Envelope;
use crate::pipelines::message::{Input, LoadError};
use orochi_formats::Layout;
use orochi_formats::change::{SourceFields, Version};
use orochi_formats::typed::Declared;
use std::rc::Rc;

const MAX_CACHED_SCHEMAS: usize = 8;

/// An event without its schema.
pub struct Change<'a> {
    /// Debezium's `c`, `r`, `u`, `d`, `t` or `m`.
    pub op: &'a str,
    pub envelope: &'a str,
    /// The row images that are objects. A flattened delete has `before`, and other flattened events `after`.
    pub before: Option<&'a str>,
    pub after: Option<&'a str>,
    pub version: Version,
    pub table: u32,
    pub is_key_change: bool,
    /// False only if the event names another connector.
    pub is_postgres: bool,
}

impl<'a> Change<'a> {
    pub fn parse(envelope: &'a str, form: Envelope, input: &Input) -> Result<Self, Box<LoadError>> {
        let has_header = |name: &str| memchr::memmem::find(input.headers, name.as_bytes()).is_some();
        let (has_old_key, has_new_key) = (has_header("\"__debezium.oldkey\":"), has_header("\"__debezium.newkey\":"));
        let (mut source, mut op, mut before, mut after, mut block) = (SourceFields::default(), "", None, None, None);
        let object = |raw: &'a str| Some(raw).filter(|raw| raw.starts_with('{'));
        if form == Envelope::Debezium {
            orochi_formats::members(envelope, |name, value| match name {
                "op" => op = value.trim_matches('"'),
                "before" => before = object(value),
                "after" => after = object(value),
                "source" => block = object(value),
                _ => source.add_outer(name, value),
            })?;
            block.map(|block| orochi_formats::members(block, |name, value| source.add(name, value))).transpose()?;
        } else {
            op = if has_old_key { "c" } else { "u" };
            orochi_formats::members(envelope, |name, value| match name.strip_prefix("__") {
                Some("op") if value != "null" => op = value.trim_matches('"'),
                Some("deleted") if value.trim_matches('"') == "true" => op = "d",
                Some(name @ ("ts_ms" | "ts_us")) => source.add_outer(name, value),
                Some(name) => source.add(name.trim_start_matches("source_"), value),
                None => {}
            })?;
            *(if op == "d" { &mut before } else { &mut after }) = Some(envelope);
        }
        let version = source.version(op == "r").delivered(input.source, input.position, input.timestamp);
        let (table, is_postgres) = (source.table_id(), source.may_be_postgres());
        Ok(Self { op, envelope, before, after, version, table, is_key_change: has_old_key || has_new_key, is_postgres })
    }
}

/// The layouts of a payload, and of the row images in it.
pub struct Layouts {
    pub whole: Layout,
    pub before: Layout,
    pub after: Layout,
}

/// Caches the layouts of recent schemas.
#[derive(Default)]
pub struct Schemas {
    /// Each with the text of its schema, if that was part of the message.
    cached: Vec<(Option<String>, Rc<Layouts>)>,
}

impl Schemas {
    /// Returns the payload of a JSON object. `declared` is the type that the source has found for it.
    pub fn extract_payload<'a>(
        &mut self,
        message: &'a str,
        declared: &Option<Rc<Declared>>,
    ) -> Result<(&'a str, Rc<Layouts>), Box<LoadError>> {
        let (text, payload) = split(message)?;
        let is_match = |(known, layouts): &&(Option<String>, Rc<Layouts>)| {
            known.as_deref() == text && (text.is_some() || layouts.whole.schema == *declared)
        };
        if let Some((_, layouts)) = self.cached.iter().find(is_match) {
            return Ok((payload, layouts.clone()));
        }
        let parsed = text
            .map(serde_json::from_str)
            .transpose()
            .map_err(|error| LoadError::invalid(format!("invalid Kafka Connect schema: {error}")))?;
        let whole = parsed.map(|schema| Rc::new(Declared::from_connect(&schema))).or_else(|| declared.clone());
        let [before, after] =
            ["before", "after"].map(|name| whole.as_ref().map(|whole| Rc::new(whole.child(name).clone())));
        // The parser binds a schema again whenever its address changes.
        let before = if before == after { after.clone() } else { before };
        let [whole, before, after] = [whole, before, after].map(|schema| Layout::json(false).with_schema(schema));
        let layouts = Rc::new(Layouts { whole, before, after });
        self.cached.truncate(MAX_CACHED_SCHEMAS - 1);
        self.cached.insert(0, (text.map(Into::into), layouts.clone()));
        Ok((payload, layouts))
    }
}

/// The schema, if the message has one, and the payload.
pub fn split(message: &str) -> Result<(Option<&str>, &str), Box<LoadError>> {
    let (mut schema, mut payload) = (None, None);
    if memchr::memmem::find(message.as_bytes(), b"\"payload\"").is_some() {
        // A flattened row may have columns with these names, but not with objects.
        orochi_formats::members(message, |name, value| match name {
            "schema" if value.starts_with(['{', 'n']) => schema = Some(value),
            "payload" if value.starts_with(['{', 'n']) => payload = Some(value),
            _ => {}
        })?;
    }
    Ok(schema.zip(payload).map_or((None, message), |(schema, payload)| (Some(schema), payload)))
}
