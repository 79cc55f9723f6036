//! Debezium's encodings where no schema names them. The column's type stands in for the source's.

use super::convert::{ambiguous, unfit};
use super::logical::{self, UNLIMITED_BITS};
use super::{ColumnType, Converter, Declared, Hints, Logical};
use crate::Malformed;

impl Hints {
    /// The type that a schema would declare for a value.
    pub(super) fn infer(&self, raw: &str, column: &ColumnType) -> Result<Option<Declared>, Malformed> {
        let is_base64 = || logical::bytes(&raw.trim_matches('"').replace("\\/", "/")).is_some();
        Ok(Some(Declared::Logical(match (column, raw.as_bytes().first()) {
            (ColumnType::Json, Some(b'"')) => return Ok(Some(Declared::String)),
            (ColumnType::Point, Some(b'{')) => Logical::Point,
            (ColumnType::Shape, Some(b'{')) => Logical::Shape,
            (ColumnType::Geometry, Some(b'{')) => Logical::Geometry,
            (ColumnType::SparseVector, Some(b'{')) => Logical::SparseVector,
            (ColumnType::Bits { length }, Some(b'"')) if is_base64() => {
                Logical::Bits { length: length.unwrap_or(UNLIMITED_BITS) }
            }
            (ColumnType::Opaque | ColumnType::Shape | ColumnType::Composite(_), Some(b'"'))
                if self.binary_handling_mode.as_deref().is_none_or(|mode| mode == "bytes") && is_base64() =>
            {
                return Ok(Some(Declared::Binary));
            }
            (_, Some(b'{')) if column.is_number() => Logical::VariableScaleDecimal,
            (ColumnType::Real | ColumnType::Float, _) if raw == "\"Infinity\"" => return Ok(None),
            (_, Some(b'"')) if column.is_number() && raw != "\"\"" && is_base64() => {
                match (self.decimal_handling_mode.as_deref(), column) {
                    (Some("precise"), ColumnType::Numeric { scale: Some(scale), .. }) => {
                        Logical::Decimal { scale: *scale }
                    }
                    (Some("precise"), ColumnType::Integer) => Logical::Decimal { scale: 0 },
                    (Some("precise"), _) => {
                        return Err(ambiguous(format!(
                            "the binary decimal {raw:.200} has no scale: give the column the source's numeric(p, s), or declare that type in option \"fields\""
                        )));
                    }
                    (Some(_), _) => return Ok(None),
                    (None, _) => {
                        return Err(ambiguous(format!(
                            "{raw:.200} may be a binary decimal: set option \"decimal_handling_mode\" to the connector's decimal.handling.mode, by default \"precise\""
                        )));
                    }
                }
            }
            _ => return Ok(None),
        })))
    }

    /// Rewrites a string that is not in PostgreSQL's notation. `None` if it stays as it is.
    pub(super) fn standardize(&self, text: &str, column: &ColumnType) -> Result<Option<String>, Malformed> {
        Ok(match (column, text) {
            (_, "POSITIVE_INFINITY") if column.is_number() => Some("Infinity".into()),
            (_, "NEGATIVE_INFINITY") if column.is_number() => Some("-Infinity".into()),
            (ColumnType::Timestamp { .. } | ColumnType::Date, _) => expanded_year(text),
            (ColumnType::Hstore, _) if text.starts_with('{') => {
                Converter::new(ColumnType::Hstore).convert(text, &Declared::Unknown)?.map(Into::into)
            }
            (ColumnType::Bytea, _) => self.bytes(text)?.map(|bytes| logical::bytea(&bytes)),
            (ColumnType::Opaque | ColumnType::Shape | ColumnType::Composite(_), _) => {
                self.bytes(text)?.and_then(|bytes| String::from_utf8(bytes).ok()).filter(|text| !text.contains('\0'))
            }
            _ => None,
        })
    }

    fn bytes(&self, text: &str) -> Result<Option<Vec<u8>>, Malformed> {
        let is_hex = || !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let decoded = match self.binary_handling_mode.as_deref() {
            None if is_hex() => {
                return Err(ambiguous(format!(
                    "\"{text:.200}\" may be base64 or hex: set option \"binary_handling_mode\" to the connector's binary.handling.mode, by default \"bytes\""
                )));
            }
            Some("hex") => logical::from_hex(text),
            _ => return Ok(logical::bytes(&text.replace('-', "+").replace('_', "/"))),
        };
        decoded.map(Some).ok_or_else(|| unfit(format!("\"{text:.200}\" is not valid hex")))
    }
}

/// ISO 8601 puts a sign before years outside 0 to 9999, and calls 1 BC year 0.
fn expanded_year(text: &str) -> Option<String> {
    let (year, rest) = text.split_at(1 + text.get(1..)?.find('-')?);
    match year.parse::<i32>().ok().filter(|_| year.len() >= 4)? {
        year @ ..=0 => Some(format!("{:04}{rest} BC", 1 - i64::from(year))),
        _ => text.strip_prefix('+').map(Into::into),
    }
}
