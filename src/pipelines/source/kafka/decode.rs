//! Removes the framing of schema registries from keys and values, and converts Avro and headers to JSON.
//!
//! A framed message is a zero byte, a big-endian schema ID of four bytes, and the data.

use super::native::Record;
use super::registry::{Registry, Schema};
use crate::pipelines::source::{Context, Trouble};
use orochi_formats::options::Format;
use orochi_formats::typed::{Declared, bytea};
use orochi_formats::{Layout, Malformed};
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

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

pub struct Decoder {
    registry: Option<Registry>,
    is_avro: bool,
    /// In UTF-16, plain JSON may start with a zero byte.
    is_json: bool,
    /// That of the last message, which the next one probably shares.
    layout: Rc<Layout>,
}

impl Decoder {
    pub fn new(Context { format, options, .. }: &Context, layout: &Layout) -> Result<Self, Trouble> {
        Ok(Self {
            registry: options.text("schema_registry").map(|_| Registry::new(options)).transpose()?,
            is_avro: *format == Format::Avro,
            is_json: *format == Format::Json && options.text("encoding").is_none_or(|name| !name.contains("16")),
            layout: Rc::new(layout.clone()),
        })
    }

    /// An error is the registry's.
    #[inline]
    pub fn decode(&mut self, record: &Record) -> Result<Decoded, Trouble> {
        if self.is_avro || self.is_json && record.value.or(record.key).and_then(unframe).is_some() {
            self.decode_framed(record)
        } else {
            Ok(Decoded::default())
        }
    }

    fn decode_framed(&mut self, record: &Record) -> Result<Decoded, Trouble> {
        // Keys often use another serializer than values.
        let key = record.key.filter(|key| self.registry.is_some() || is_framed_json(key));
        let (key, key_schema) = key.map(|key| self.part(key)).transpose()?.and_then(Result::ok).unzip();
        let key = key.map(|json| serde_json::from_slice::<String>(&json).map_or(json, String::into_bytes));
        let (value, schema) = match record.value.map(|value| self.part(value)).transpose()?.transpose() {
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

    fn part(&mut self, message: &[u8]) -> Result<Result<Part, Malformed>, Trouble> {
        let Some((id, data)) = unframe(message) else {
            return Ok(Err(Malformed::Invalid("invalid Avro message: it does not start with a schema ID".into())));
        };
        let Some(registry) = &mut self.registry else { return Ok(Ok((data.into(), None))) };
        Ok(registry.schema(id)?.and_then(|schema| match schema {
            Schema::Avro(schema) => Ok((schema.to_json(data)?, Some(schema.declared.clone()))),
            Schema::Json(declared) => Ok((data.into(), Some(declared.clone()))),
        }))
    }
}

fn unframe(message: &[u8]) -> Option<(u32, &[u8])> {
    let [0, a, b, c, d, ref data @ ..] = *message else { return None };
    Some((u32::from_be_bytes([a, b, c, d]), data))
}

fn is_framed_json(key: &[u8]) -> bool {
    unframe(key).is_some_and(|(id, data)| id != 0 && serde_json::from_slice::<IgnoredAny>(data).is_ok())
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
