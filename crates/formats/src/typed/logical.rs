//! The logical types of Kafka Connect and Debezium, decoded into PostgreSQL's input syntax.

use super::epoch::{self, Number, Unit};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt::Write;

/// Decoding a decimal takes quadratic time. This allows about 9,800 digits.
const MAX_DECIMAL_BYTES: usize = 4096;
/// The `length` of a bit string without a declared one.
const UNLIMITED_BITS: i32 = i32::MAX;

/// A Kafka Connect schema, as its JSON converter writes it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Schema {
    #[serde(rename = "type")]
    kind: String,
    name: Option<String>,
    field: String,
    parameters: Value,
    fields: Vec<Schema>,
    items: Option<Box<Schema>>,
}

impl Schema {
    pub fn field(&self, name: &str) -> Option<&Schema> {
        self.fields.iter().find(|field| field.field == name)
    }

    pub fn type_name(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.kind)
    }

    fn parameter(&self, name: &str) -> Option<i32> {
        self.parameters[name].as_str()?.parse().ok()
    }

    /// Rewrites a JSON value of this schema. `None` if it is invalid.
    pub fn decode<'a>(&self, json: &'a str) -> Option<Cow<'a, str>> {
        if json == "null" {
            return Some(json.into());
        }
        if let Some(items) = &self.items {
            let elements: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            let decoded: Option<Vec<_>> = elements.iter().map(|element| items.decode(element.get())).collect();
            return Some(format!("[{}]", decoded?.join(",")).into());
        }
        let bytes = || base64(&serde_json::from_str::<String>(json).ok()?);
        let time = |unit, format: fn(i128) -> String| match infinity(json) {
            Some(infinity) => Some(infinity.to_owned()),
            None => Number::parse(json)?.microseconds(unit).map(format),
        };
        let prefixes = ["io.debezium.time.", "io.debezium.data.", "org.apache.kafka.connect.data."];
        let text = match prefixes.iter().find_map(|prefix| self.type_name().strip_prefix(prefix)).unwrap_or_default() {
            "Date" => time(Unit::Days, epoch::date)?,
            "Timestamp" => time(Unit::Milliseconds, epoch::timestamp)?,
            "MicroTimestamp" => time(Unit::Microseconds, epoch::timestamp)?,
            "NanoTimestamp" => time(Unit::Nanoseconds, epoch::timestamp)?,
            "Time" => time(Unit::Milliseconds, epoch::time)?,
            "MicroTime" | "MicroDuration" => time(Unit::Microseconds, epoch::time)?,
            "NanoTime" | "NanoDuration" => time(Unit::Nanoseconds, epoch::time)?,
            "Decimal" if json.starts_with('"') => return decimal(bytes()?, self.parameter("scale")?).map(Cow::Owned),
            "Decimal" => return Some(json.into()),
            "VariableScaleDecimal" => return variable_scale_decimal(json).map(Cow::Owned),
            "Bits" => bits(&bytes()?, self.parameter("length")?)?,
            "geometry.Point" => {
                let point: Point = serde_json::from_str(json).ok()?;
                format!("({},{})", point.x, point.y)
            }
            "geometry.Geometry" | "geometry.Geography" => {
                let shape: Value = serde_json::from_str(json).ok()?;
                let srid = shape["srid"].as_i64().map(|srid| format!("SRID={srid};"));
                hex(srid.unwrap_or_default(), &base64(shape["wkb"].as_str()?)?)
            }
            _ if self.kind == "bytes" => bytea(&bytes()?),
            _ => return Some(json.into()),
        };
        Some(Value::from(text).to_string().into())
    }
}

#[derive(Deserialize)]
struct Point {
    x: Box<RawValue>,
    y: Box<RawValue>,
}

/// Recognizes the numbers that Debezium sends for infinite timestamps.
pub fn infinity(number: &str) -> Option<&'static str> {
    match number {
        "9223372036825200000" => Some("infinity"),
        "-9223372036832400000" => Some("-infinity"),
        _ => None,
    }
}

/// Decodes `{"scale": 2, "value": "AfQ="}`. From Avro, the value is a bytea literal instead.
pub fn variable_scale_decimal(json: &str) -> Option<String> {
    let number: Value = serde_json::from_str(json).ok()?;
    let value = number["value"].as_str()?;
    let bytes = match value.strip_prefix("\\x") {
        Some(hex) => (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect(),
        None => base64(value),
    };
    decimal(bytes?, number["scale"].as_i64()?.try_into().ok()?)
}

/// Formats a big-endian two's complement integer divided by ten to the power of `scale`.
fn decimal(mut bytes: Vec<u8>, scale: i32) -> Option<String> {
    const LIMB: u64 = 1_000_000_000_000_000;
    let (is_negative, scale) = (*bytes.first()? >= 0x80, i16::try_from(scale).ok()?);
    if bytes.len() > MAX_DECIMAL_BYTES {
        return None;
    }
    if is_negative {
        let mut carry = true;
        for byte in bytes.iter_mut().rev() {
            (*byte, carry) = (!*byte).overflowing_add(carry.into());
        }
    }
    let mut limbs = vec![0];
    for byte in bytes {
        let mut carry = u64::from(byte);
        for limb in &mut limbs {
            let sum = *limb * 256 + carry;
            (*limb, carry) = (sum % LIMB, sum / LIMB);
        }
        limbs.extend((carry > 0).then_some(carry));
    }
    let digits = limbs.iter().rev().map(|limb| format!("{limb:015}")).collect::<Vec<_>>().concat();
    let places = usize::try_from(scale).unwrap_or(0);
    let digits = digits + &"0".repeat(scale.min(0).unsigned_abs().into());
    let digits = format!("{:0>1$}", digits.trim_start_matches('0'), places + 1);
    let (whole, fraction) = digits.split_at(digits.len() - places);
    Some([if is_negative { "-" } else { "" }, whole, if places > 0 { "." } else { "" }, fraction].concat())
}

/// Formats little-endian bytes, whose high zero bytes may be omitted, as a bit string.
fn bits(bytes: &[u8], length: i32) -> Option<String> {
    let digits = bytes.iter().rev().map(|byte| format!("{byte:08b}")).collect::<Vec<_>>().concat();
    let width = if length == UNLIMITED_BITS { 1 } else { u16::try_from(length).ok()? };
    Some(format!("{:0>1$}", digits.trim_start_matches('0'), usize::from(width)))
}

pub fn bytea(bytes: &[u8]) -> String {
    hex("\\x".into(), bytes)
}

fn hex(mut text: String, bytes: &[u8]) -> String {
    bytes.iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
    text
}

pub fn base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}
