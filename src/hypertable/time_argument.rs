//! Parses time arguments: a timestamp, an age or an integer, either typed or as an untyped literal.

use super::interval::Unit;
use super::key::Kind;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::TypedArgument;
use crate::pg::spi;
use crate::pg::types::interval_syntax;
use pgrx::datum::DatumWithOid;
use std::ffi::CString;

/// The tick of a time argument; `None` for NULL.
pub fn tick(name: &str, given: TypedArgument, kind: Kind) -> Result<Option<i64>, OrochiError> {
    let Some(value) = given.value else { return Ok(None) };
    // A UUID has the time of a timestamptz, and numbers are compared whatever their size.
    let (through, r#type) = match kind {
        Kind::Uuid | Kind::TimestampTz => (Kind::TimestampTz, "timestamptz"),
        Kind::Timestamp => (kind, "timestamp"),
        Kind::Date => (kind, "date"),
        Kind::SmallInt | Kind::Integer | Kind::BigInt | Kind::Cuid => (Kind::BigInt, "int8"),
    };
    let is_number = kind.unit() == Unit::Number;
    let text = given.text();
    let is_age = !is_number && text.as_deref().map_or(BuiltinType::Interval.is(given.r#type), is_interval);
    let fits = text.is_some()
        || is_age
        || match is_number {
            true => BuiltinType::is_integer(given.r#type),
            false => BuiltinType::is_date_or_timestamp(given.r#type),
        };
    if !fits {
        return Err(OrochiError::InvalidOption {
            what: format!("invalid type for argument {name}"),
            hint: match is_number {
                true => "Pass an integer, because the time column has an integer type.".into(),
                false => {
                    "Pass an age, such as INTERVAL '30 days', or a timestamp, such as TIMESTAMPTZ '2025-01-01'.".into()
                }
            },
        });
    }
    let argument = match text {
        Some(text) => text.into(),
        // SAFETY: the call reports this type for the value, and outlives the query below.
        None => unsafe { DatumWithOid::new(value, given.r#type) },
    };
    let send = through.send_function();
    let query = match is_age {
        // NULL for a negative or infinite age.
        true => format!(
            "SELECT CASE WHEN pg_catalog.isfinite(age) AND age OPERATOR(pg_catalog.>=) interval '0'
                THEN pg_catalog.{send}((pg_catalog.now() OPERATOR(pg_catalog.-) age)::pg_catalog.{type}) END FROM (SELECT $1::interval) a (age)"
        ),
        false => format!("SELECT pg_catalog.{send}($1::pg_catalog.{type})"),
    };
    let sent = spi::one::<Vec<u8>>(&query, &[argument]).ok_or_else(|| OrochiError::InvalidOption {
        what: format!("{name} must not be a negative or infinite interval"),
        hint: "To specify a time in the future, pass a timestamp.".into(),
    })?;
    Ok(Some(kind.from(through, through.received(&sent))))
}

/// Whether a text is an interval with a unit, such as `3 months`, rather than a time. Raises nothing.
fn is_interval(text: &str) -> bool {
    text.contains(|letter: char| letter.is_ascii_alphabetic())
        && CString::new(text).is_ok_and(interval_syntax::is_valid)
}
