//! Removes the framing of schema registries from keys and values, and decodes Avro and headers.
//!
//! A framed message is a zero byte, a big-endian schema ID of four bytes, and the data. Alternatively a header has
//! the ID, or the byte 1 and a GUID, and the message is only the data.

use super::native::Record;
use super::registry::{Registry, Schema, SchemaId};
use crate::pipelines::source::{Context, Trouble};
use orochi_formats::options::Format;
use orochi_formats::record::{Item, Tag};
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

/// A key or value without its framing.
struct Part {
    bytes: Vec<u8>,
    schema: Option<Rc<Declared>>,
    /// Whether it is a typed record instead of JSON.
    is_record: bool,
}

impl Part {
    fn is_null(&self) -> bool {
        self.is_record && Item::new(&self.bytes).tag == Tag::Null
    }

    /// Expressions and dead letters have keys as JSON. That of a tombstone is loaded, so it needs its exact type.
    fn into_key(self, is_tombstone: bool) -> Option<(Vec<u8>, Option<Rc<Declared>>)> {
        if !self.is_record {
            return serde_json::from_slice::<IgnoredAny>(&self.bytes).is_ok().then_some((self.bytes, self.schema));
        }
        let key = Item::new(&self.bytes);
        let schema = if is_tombstone { Some(Rc::new(key.declared())) } else { self.schema };
        Some((key.to_json().ok()?.into_owned().into_bytes(), schema))
    }
}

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
    json_layout: Layout,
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
            json_layout: layout.clone(),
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
        let is_tombstone = value.as_ref().is_none_or(|value| value.as_ref().is_ok_and(Part::is_null));
        let (key, key_schema) = self.key(record)?.and_then(|key| key.into_key(is_tombstone)).unzip();
        let key = key.map(|json| serde_json::from_slice::<String>(&json).map_or(json, String::into_bytes));
        let (value, schema, is_record) = match value.transpose() {
            Ok(Some(Part { bytes, schema, is_record })) => (Some(bytes), schema, is_record),
            Ok(None) => (None, None, false),
            Err(error) => return Ok(Decoded { key, error: Some(Box::new(error)), ..Decoded::default() }),
        };
        let key_schema = key_schema.flatten();
        let last = &self.layout;
        if last.schema != schema || last.key_schema != key_schema || last.has_records() != is_record {
            let layout = self.json_layout.clone();
            let mut layout = if is_record { layout.of_records(schema) } else { layout.with_schema(schema) };
            layout.key_schema = key_schema;
            self.layout = Rc::new(layout);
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
            Ok(key) => Ok(key.ok()),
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
        let json = |schema| Part { bytes: data.into(), schema, is_record: false };
        let Some(registry) = &mut self.registry else { return Ok(Ok(json(None))) };
        Ok(registry.schema(id)?.and_then(|schema| match schema {
            Schema::Avro(schema) => {
                Ok(Part { bytes: schema.to_record(data)?, schema: Some(schema.declared.clone()), is_record: true })
            }
            Schema::Json(declared) => Ok(json(Some(declared.clone()))),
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
