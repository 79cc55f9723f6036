//! Assignment casts of typed scalars, for COPY and pipelines.
//!
//! A value is decoded as its natural type, and PostgreSQL casts that to the column's type. In Berlin, the instant
//! `2024-02-29T23:00:00Z` is a `timestamptz` whose `date` is March 1. The input function of `date` would ignore the zone.

use super::convert::Converted;
use super::{ColumnType, Declared};
use crate::Malformed;
use std::borrow::Cow;

/// A built-in type, without a length or precision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlType {
    Boolean,
    /// Of any width.
    Integer,
    Float4,
    Float8,
    Numeric,
    Money,
    Date,
    Time,
    TimeTz,
    Timestamp,
    TimestampTz,
    Interval,
    Uuid,
    Text,
    Bytea,
    Bits,
}

/// PostgreSQL's assignment casts, with the session's settings.
pub trait Casts {
    /// Whether the session's time zone is always UTC.
    fn is_utc(&self) -> bool;

    /// Whether dates are printed in ISO style, and floats with all their digits.
    fn has_default_styles(&self) -> bool;

    /// Casts a literal of one type into a literal of the other.
    fn literal(&self, text: &str, from: SqlType, to: SqlType) -> Result<String, Malformed>;

    /// Casts the datum of a timestamp in the years 1 to 9999. `None` without a cast to a pass-by-value type.
    fn timestamp(&self, datum: i64, has_zone: bool, to: SqlType) -> Option<i64>;
}

impl Declared {
    /// The natural type of a JSON value. Strings have none: like an untyped literal, they are input for any type.
    #[inline]
    pub(super) fn natural_type(&self, raw: &str) -> Option<SqlType> {
        let has_zone = || raw.ends_with("Z\"") || raw.ends_with("Z BC\"");
        Some(match (self, raw.as_bytes().first()?) {
            (Self::Boolean, b't' | b'f') => SqlType::Boolean,
            (Self::Integer, b'-' | b'0'..=b'9') => SqlType::Integer,
            (Self::Decimal, b'-' | b'0'..=b'9') => SqlType::Numeric,
            (Self::Real, b'-' | b'0'..=b'9' | b'"') => SqlType::Float4,
            (Self::Float, b'-' | b'0'..=b'9' | b'"') => SqlType::Float8,
            (Self::Uuid, b'"') => SqlType::Uuid,
            (Self::Date, b'"') => SqlType::Date,
            (Self::Time, b'"') if has_zone() => SqlType::TimeTz,
            (Self::Time, b'"') => SqlType::Time,
            (Self::Timestamp, b'"') if has_zone() => SqlType::TimestampTz,
            (Self::Timestamp, b'"') => SqlType::Timestamp,
            (Self::Interval | Self::Duration { .. }, b'"') => SqlType::Interval,
            _ => return None,
        })
    }
}

impl ColumnType {
    /// `None` for types that read a value's text, such as enums.
    #[inline]
    fn cast_target(&self) -> Option<SqlType> {
        Some(match self {
            Self::Boolean => SqlType::Boolean,
            Self::Integer => SqlType::Integer,
            Self::Real => SqlType::Float4,
            Self::Float => SqlType::Float8,
            Self::Numeric { is_money: true, .. } => SqlType::Money,
            Self::Numeric { .. } => SqlType::Numeric,
            Self::Date => SqlType::Date,
            Self::Time { .. } => SqlType::Time,
            Self::TimeTz => SqlType::TimeTz,
            Self::Timestamp { has_zone: true, .. } => SqlType::TimestampTz,
            Self::Timestamp { .. } => SqlType::Timestamp,
            Self::Interval => SqlType::Interval,
            Self::Uuid => SqlType::Uuid,
            Self::Text => SqlType::Text,
            Self::Bytea => SqlType::Bytea,
            Self::Bits { .. } => SqlType::Bits,
            _ => return None,
        })
    }
}

/// The literal for the column's input function, which applies its precision and the constraints of a domain.
#[inline]
pub(super) fn assign<'a>(casts: &dyn Casts, text: &'a str, from: SqlType, column: &ColumnType) -> Converted<'a> {
    use SqlType::*;
    let Some(to) = column.cast_target() else { return Ok(text.into()) };
    if matches!(from, Float4 | Float8 | Numeric)
        && matches!(column, ColumnType::Integer | ColumnType::Numeric { scale: Some(..=0), .. })
    {
        let whole = whole_number(text, from)?;
        if to == Integer {
            return Ok(whole);
        }
    }
    match (from, to) {
        _ if from == to || is_same_literal(casts, text, from, to) => Ok(text.into()),
        _ if let Some(literal) = shortcut(casts, text, from, to) => Ok(literal),
        // PostgreSQL has no assignment casts for these, but their meaning is clear.
        (Integer | Numeric, Boolean | Bits) if matches!(text, "0" | "1") => Ok(text.into()),
        (Float4 | Float8, Money) => casts.literal(text, Numeric, to).map(Into::into),
        _ => casts.literal(text, from, to).map(Into::into),
    }
}

/// Whether reading a literal as the other type gives the result of the cast, which saves calling it.
#[inline]
fn is_same_literal(casts: &dyn Casts, text: &str, from: SqlType, to: SqlType) -> bool {
    use SqlType::*;
    match (from, to) {
        (Integer | Numeric, Float4 | Float8 | Numeric | Text)
        | (Integer, Money)
        | (Boolean | Uuid, Text)
        | (Date | Timestamp, Date | Timestamp | TimestampTz)
        | (Time, TimeTz | Interval)
        | (TimeTz, Time) => true,
        (Date, Text) => casts.has_default_styles(),
        (TimestampTz, Date | Timestamp) => casts.is_utc(),
        // Only a value halfway between two results can round differently from its shortest literal.
        (Float8, Float4) => text.parse::<f64>().is_ok_and(|value| value.next_down() as f32 == value.next_up() as f32),
        _ => false,
    }
}

/// The common casts of finite floats, which take several times as long through PostgreSQL's literals.
fn shortcut<'a>(casts: &dyn Casts, text: &'a str, from: SqlType, to: SqlType) -> Option<Cow<'a, str>> {
    use SqlType::*;
    // What the cast to numeric preserves.
    let digits = if from == Float4 { f32::DIGITS } else { f64::DIGITS } as usize;
    let is_short = text.len() <= digits + 1 && text.contains('.') && !text.contains(['e', 'E']);
    let finite = || float(text, from).filter(|value| value.is_finite());
    let trimmed = text.strip_suffix(".0").unwrap_or(text);
    Some(match (from, to) {
        (Float4 | Float8, Numeric) if is_short => trimmed.into(),
        // Smaller values are printed with an exponent.
        (Float4 | Float8, Text) if is_short && !text.contains(".0000") && casts.has_default_styles() => trimmed.into(),
        (Float4 | Float8, Numeric) => {
            let rounded = format!("{:.*e}", digits - 1, finite()?);
            let (mantissa, exponent) = rounded.split_once('e')?;
            [mantissa.trim_end_matches('0'), "e", exponent].concat().into()
        }
        (Float4, Float8) => serde_json::to_string(&finite()?).ok()?.into(),
        _ => return None,
    })
}

fn float(text: &str, kind: SqlType) -> Option<f64> {
    match kind {
        SqlType::Float4 => text.parse::<f32>().ok().map(f64::from),
        SqlType::Float8 => text.parse().ok(),
        _ => None,
    }
}

/// Refuses a fraction, which the cast would round. The input function checks the range.
fn whole_number(text: &str, from: SqlType) -> Converted<'_> {
    // Up to seven digits are exact in either width.
    let float = if text.len() <= 9 && text.ends_with(".0") { None } else { float(text, from) };
    match (float, text.split_once('.').unwrap_or((text, ""))) {
        (Some(value), _) if value.is_nan() || value.abs() > u64::MAX as f64 => Ok(text.into()),
        (Some(value), _) if value.fract() == 0.0 => Ok((value as i128).to_string().into()),
        (None, (whole, fraction)) if fraction.bytes().all(|digit| digit == b'0') => Ok(whole.into()),
        _ => Err(Malformed::Cast {
            message: format!("the number {text:.200} has a fraction, which the column's type cannot store"),
            sqlstate: "22P02",
        }),
    }
}
