//! Typed values as JSON, for `json` and `jsonb` columns and for display.

use super::{Annotation, Item, MAX_DEPTH, Tag, corrupt};
use crate::typed::bytea;
use crate::{EXCERPT_BYTES, MAX_MESSAGE_BYTES, Malformed};
use std::borrow::Cow;
use std::io::{self, Write};

/// The `null` of an embedded JSON value. The space distinguishes it from a NULL field.
pub const EMBEDDED_NULL: &str = " null";

struct Renderer {
    bytes: Vec<u8>,
    /// Whether the encodings of Kafka Connect are decoded, and undecodable values are errors.
    decodes: bool,
}

/// Stops one byte after the message size limit. Escaping can make a string six times as long.
impl Write for Renderer {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.write(&bytes[..bytes.len().min((MAX_MESSAGE_BYTES + 1).saturating_sub(self.bytes.len()))])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Renderer {
    fn raw(&mut self, json: &[u8]) -> Result<(), Malformed> {
        self.write_all(json).map_err(|_| Malformed::too_large())
    }

    fn string(&mut self, text: &str) -> Result<(), Malformed> {
        serde_json::to_writer(self, text).map_err(|_| Malformed::too_large())
    }

    fn value(&mut self, item: Item, depth: usize) -> Result<(), Malformed> {
        match item.tag {
            _ if depth > MAX_DEPTH => Err(corrupt()),
            Tag::Invalid if self.decodes => Err(corrupt()),
            Tag::Invalid => self.raw(b"<invalid>"),
            Tag::Null => self.raw(b"null"),
            Tag::Json if item.content == b"null" => self.raw(EMBEDDED_NULL.as_bytes()),
            Tag::Binary => self.string(&bytea(&item.content[..item.content.len().min(MAX_MESSAGE_BYTES / 2)])),
            Tag::List => {
                self.raw(b"[")?;
                for (index, element) in item.elements().enumerate() {
                    self.raw(if index > 0 { b"," } else { b"" })?;
                    self.value(element, depth + 1)?;
                }
                self.raw(b"]")
            }
            Tag::Object => {
                self.raw(b"{")?;
                for (index, (name, value)) in item.members().enumerate() {
                    self.raw(if index > 0 { b"," } else { b"" })?;
                    self.string(name)?;
                    self.raw(b":")?;
                    self.value(value, depth + 1)?;
                }
                self.raw(b"}")
            }
            Tag::Annotated => match item.annotated()? {
                (Annotation::Connect(logical), value) if self.decodes => {
                    self.raw(logical.decode_as_json(&value.to_json()?)?.as_bytes())
                }
                (_, value) => self.value(value, depth + 1),
            },
            _ if item.is_bare() => self.raw(item.content),
            _ => self.string(&String::from_utf8_lossy(item.content)),
        }
    }
}

impl<'a> Item<'a> {
    /// Whether its content is JSON as it is. NaN and infinity are strings there.
    fn is_bare(self) -> bool {
        let is_finite = self.content.last().is_some_and(u8::is_ascii_digit);
        matches!(self.tag, Tag::Boolean | Tag::Json) || self.tag.is_number() && is_finite
    }

    fn render(self, decodes: bool) -> Result<Cow<'a, str>, Malformed> {
        if self.is_bare() {
            return self.text().map(Cow::Borrowed);
        }
        let mut out = Renderer { bytes: Vec::with_capacity(self.content.len() + 2), decodes };
        out.value(self, 0)?;
        String::from_utf8(out.bytes).map(Cow::Owned).map_err(|_| corrupt())
    }

    /// With the encodings of Kafka Connect as they are.
    pub fn to_json(self) -> Result<Cow<'a, str>, Malformed> {
        self.render(false)
    }

    /// With those encodings decoded.
    pub(crate) fn to_decoded_json(self) -> Result<Cow<'a, str>, Malformed> {
        self.render(true)
    }

    /// Like [`Self::to_json`], but only the start if it is too large or corrupt.
    pub(crate) fn display(self) -> Vec<u8> {
        let mut out = Renderer { bytes: Vec::new(), decodes: false };
        if out.value(self, 0).is_err() {
            out.bytes.truncate(EXCERPT_BYTES);
        }
        out.bytes
    }
}
