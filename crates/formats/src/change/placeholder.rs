//! Recognizes what Debezium sends for a TOASTed value that an UPDATE has not changed.

use crate::record::Tag;
use crate::typed::{Node, bytea};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE, Engine};
use serde_json::{Value, json};

const DEFAULT: &str = "__debezium_unavailable_value";
/// In an array of UUIDs: the name-based UUID of that string.
const DEFAULT_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
/// The most JSON for one byte of the placeholder, in an array of numbers.
const MAX_EXPANSION: usize = 16;

/// Debezium adapts it to the column: a string, bytes, a map, or an array of it or of its bytes.
pub struct Placeholder {
    text: String,
    /// Its forms as strings, without and with the notation of JSON.
    plain_strings: Vec<String>,
    strings: Vec<String>,
}

impl Placeholder {
    pub fn new(custom: Option<&str>) -> Self {
        let text = custom.unwrap_or(DEFAULT);
        let hex = bytea(text.as_bytes());
        let forms = [
            text,
            &hex,
            &hex[2..],
            &BASE64_STANDARD.encode(text),
            &BASE64_URL_SAFE.encode(text),
            &json!({text: text}).to_string(),
        ];
        Self {
            text: text.into(),
            plain_strings: forms.map(String::from).into(),
            strings: forms.map(|form| Value::from(form).to_string()).into(),
        }
    }

    pub(crate) fn matches_node(&self, node: Node) -> bool {
        let item = match node {
            Node::Json(raw, _) => return self.matches(raw),
            Node::Typed(item) => item,
        };
        match item.tag {
            Tag::String => self.plain_strings.iter().any(|string| string.as_bytes() == item.content),
            Tag::Binary => item.content == self.text.as_bytes(),
            Tag::List | Tag::Object | Tag::Annotated if item.content.len() < self.text.len() * 2 * MAX_EXPANSION => {
                item.to_json().is_ok_and(|json| self.matches(&json))
            }
            _ => false,
        }
    }

    /// `raw` is a JSON value.
    pub fn matches(&self, raw: &str) -> bool {
        if !(self.text.len()..self.text.len() * MAX_EXPANSION).contains(&raw.len()) {
            return false;
        }
        if !raw.starts_with(['[', '{']) {
            return self.strings.iter().any(|string| string == raw);
        }
        let number = |item: &Value| item.as_f64().or_else(|| item.as_str()?.parse().ok());
        match serde_json::from_str(raw) {
            Ok(Value::Array(items)) if items.len() == 1 => {
                items[0] == DEFAULT_UUID || self.matches(&items[0].to_string())
            }
            Ok(Value::Array(items)) => {
                items.iter().map(number).eq(self.text.bytes().map(|byte| Some(byte.cast_signed().into())))
            }
            Ok(Value::Object(map)) => map.len() == 1 && map.contains_key(&self.text),
            _ => false,
        }
    }
}
