//! The logical types of Kafka Connect and Debezium, decoded into PostgreSQL's input syntax.

use super::epoch::{self, Number, Unit};
use super::shapes;
use crate::json;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Decoding a decimal takes quadratic time. This allows about 9,800 digits.
const MAX_DECIMAL_BYTES: usize = 4096;
/// The `length` of a bit string without a declared one.
pub(super) const UNLIMITED_BITS: i32 = i32::MAX;
/// PostgreSQL's limit for a declared length.
const MAX_BITS: usize = 80 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Logical {
    Date,
    Time(Unit),
    Timestamp(Unit),
    Duration(Unit),
    Decimal {
        scale: i32,
    },
    VariableScaleDecimal,
    Bits {
        length: i32,
    },
    Point,
    Geometry,
    SparseVector,
    /// A geometric type other than `point`.
    Shape,
}

impl Logical {
    /// `None` for a type that needs no decoding.
    pub(crate) fn named(name: &Value, parameters: &Value) -> Option<Self> {
        use Unit::{Microseconds, Milliseconds, Nanoseconds};
        let parameter = |name: &str| parameters[name].as_str()?.parse().ok();
        let prefixes = ["io.debezium.time.", "io.debezium.data.", "org.apache.kafka.connect.data."];
        Some(match prefixes.iter().find_map(|prefix| name.as_str()?.strip_prefix(prefix))? {
            "Date" => Self::Date,
            "Timestamp" => Self::Timestamp(Milliseconds),
            "MicroTimestamp" => Self::Timestamp(Microseconds),
            "NanoTimestamp" => Self::Timestamp(Nanoseconds),
            "Time" => Self::Time(Milliseconds),
            "MicroTime" => Self::Time(Microseconds),
            "NanoTime" => Self::Time(Nanoseconds),
            "MicroDuration" => Self::Duration(Microseconds),
            "NanoDuration" => Self::Duration(Nanoseconds),
            // Without a scale, no binary value is valid.
            "Decimal" => Self::Decimal { scale: parameter("scale").unwrap_or(i32::MAX) },
            "VariableScaleDecimal" => Self::VariableScaleDecimal,
            "Bits" => Self::Bits { length: parameter("length").unwrap_or(UNLIMITED_BITS) },
            "geometry.Point" => Self::Point,
            "geometry.Geometry" | "geometry.Geography" => Self::Geometry,
            "geometry.Line" | "geometry.Circle" => Self::Shape,
            "SparseVector" | "SparseDoubleVector" => Self::SparseVector,
            _ => return None,
        })
    }

    pub(super) fn is_temporal(self) -> bool {
        matches!(self, Self::Date | Self::Time(_) | Self::Timestamp(_) | Self::Duration(_))
    }

    pub(crate) fn decode(self, raw: &str) -> Result<String, crate::Malformed> {
        self.try_decode(raw)
            .ok_or_else(|| super::convert::unfit(format!("{raw:.200} is not a valid {self:?} of Kafka Connect")))
    }

    /// The decoded value as a JSON number or string.
    pub(crate) fn decode_as_json(self, raw: &str) -> Result<String, crate::Malformed> {
        let text = self.decode(raw)?;
        let is_number = matches!(self, Self::Decimal { .. } | Self::VariableScaleDecimal);
        Ok(if is_number { text } else { Value::from(text).to_string() })
    }

    fn try_decode(self, raw: &str) -> Option<String> {
        let time = |unit, format: fn(i128) -> String| match infinity(raw, unit) {
            Some(infinity) => Some(infinity.to_owned()),
            None => Number::parse(raw)?.microseconds(unit).map(format),
        };
        let member = |name: &str| json::descend(raw, &[name.into()]).ok().flatten();
        let binary = |raw: &str| bytes(&serde_json::from_str::<String>(raw).ok()?);
        match self {
            Self::Date => time(Unit::Days, epoch::date),
            Self::Timestamp(unit) => time(unit, epoch::timestamp),
            Self::Time(unit) | Self::Duration(unit) => time(unit, epoch::time),
            Self::Decimal { scale } if raw.starts_with('"') => decimal(binary(raw)?, scale),
            Self::Decimal { .. } => Some(raw.into()),
            Self::VariableScaleDecimal => decimal(binary(member("value")?)?, member("scale")?.parse().ok()?),
            Self::Bits { length } => bits(&binary(raw)?, length),
            Self::Point => Some(format!("({},{})", member("x")?.trim_matches('"'), member("y")?.trim_matches('"'))),
            Self::Geometry => {
                let srid = member("srid").filter(|srid| *srid != "null").map(|srid| format!("SRID={srid};"));
                Some(hex(srid.unwrap_or_default(), &binary(member("wkb")?)?))
            }
            Self::Shape => shapes::decode(raw),
            Self::SparseVector => {
                // Pairs in JSON, and records in Avro.
                #[derive(Deserialize)]
                struct Entry<'a> {
                    key: i32,
                    #[serde(borrow)]
                    value: &'a serde_json::value::RawValue,
                }
                let entries: Vec<Entry> = serde_json::from_str(member("vector")?).ok()?;
                let entries = Vec::from_iter(entries.iter().map(|entry| format!("{}:{}", entry.key, entry.value)));
                Some(format!("{{{}}}/{}", entries.join(","), member("dimensions")?))
            }
        }
    }
}

/// Recognizes the numbers that Debezium sends for infinite values. They differ between its versions, and between snapshot and stream.
pub(super) fn infinity(number: &str, unit: Unit) -> Option<&'static str> {
    match (number, unit) {
        ("9223372036825200000" | "9223372036854775807", _)
        | ("9223372036825200", Unit::Milliseconds)
        | ("-2147472692" | "-622191234" | "2146033979", Unit::Days) => Some("infinity"),
        ("-9223372036832400000" | "-9223372036854775808", _)
        | ("-9223372036832400", Unit::Milliseconds)
        | ("-2147472691" | "-625821272", Unit::Days) => Some("-infinity"),
        _ => None,
    }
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
    let width = if length == UNLIMITED_BITS {
        bytes.len().min(1)
    } else {
        usize::try_from(length).ok().filter(|length| *length <= MAX_BITS)?
    };
    let digits = digits.trim_start_matches('0');
    Some("0".repeat(width.saturating_sub(digits.len())) + digits)
}

pub fn bytea(bytes: &[u8]) -> String {
    hex("\\x".into(), bytes)
}

pub(super) fn hex(mut text: String, bytes: &[u8]) -> String {
    text.extend(
        bytes
            .iter()
            .flat_map(|byte| [byte >> 4, byte & 15])
            .map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])),
    );
    text
}

pub(super) fn from_hex(digits: &str) -> Option<Vec<u8>> {
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok()).collect()
}

/// Decodes base64 or the hex format of `bytea`.
pub(super) fn bytes(text: &str) -> Option<Vec<u8>> {
    text.strip_prefix("\\x").map_or_else(|| BASE64_STANDARD.decode(text).ok(), from_hex)
}
