//! Recognizes what Debezium sends for a TOASTed value that an UPDATE has not changed.

use crate::typed::bytea;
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
    /// Its forms as JSON strings.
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
        Self { text: text.into(), strings: forms.map(|form| Value::from(form).to_string()).into() }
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
