//! Parses time arguments: a timestamp, an age or an integer, either typed or as an untyped literal.

use super::interval::Unit;
use super::key::Kind;
use crate::pg::error::OrochiError;
use crate::pg::executor::select;
use crate::pg::fmgr::frame::Given;
use crate::pg::pg_sys;
use pgrx::datum::DatumWithOid;
use std::ffi::CString;

/// The tick of a moment; `None` if nothing was given.
pub fn tick(name: &str, given: Given, kind: Kind) -> Result<Option<i64>, OrochiError> {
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
    let is_age = !is_number && text.as_deref().map_or(given.r#type == pg_sys::INTERVALOID, is_interval);
    let fits = text.is_some()
        || is_age
        || match is_number {
            true => [pg_sys::INT2OID, pg_sys::INT4OID, pg_sys::INT8OID].contains(&given.r#type),
            false => [pg_sys::TIMESTAMPTZOID, pg_sys::TIMESTAMPOID, pg_sys::DATEOID].contains(&given.r#type),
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
        // SAFETY: the value is of its type, and lives as long as the function runs.
        None => unsafe { DatumWithOid::new(value, given.r#type) },
    };
    let send = through.send_function();
    let query = match is_age {
        // NULL if it does not lie before now.
        true => format!(
            "SELECT CASE WHEN pg_catalog.isfinite(age) AND age OPERATOR(pg_catalog.>=) interval '0'
                THEN pg_catalog.{send}((pg_catalog.now() OPERATOR(pg_catalog.-) age)::pg_catalog.{type}) END FROM (SELECT $1::interval) a (age)"
        ),
        false => format!("SELECT pg_catalog.{send}($1::pg_catalog.{type})"),
    };
    let sent = select::one::<Vec<u8>>(&query, &[argument])
        .map_err(|error| OrochiError::Internal(format!("could not read {name}: {error}")))?;
    let sent = sent.ok_or_else(|| OrochiError::InvalidOption {
        what: format!("{name} must not be a negative or infinite interval"),
        hint: "To specify a time in the future, pass a timestamp.".into(),
    })?;
    Ok(Some(kind.from(through, through.received(&sent))))
}

/// Whether a text is an interval with a unit, such as `3 months`, rather than a time. Raises nothing.
fn is_interval(text: &str) -> bool {
    /// What PostgreSQL's own input function has room for.
    const BUFFER_BYTES: usize = 256;
    let Some(text) = CString::new(text).ok().filter(|_| text.contains(|char: char| char.is_ascii_alphabetic())) else {
        return false;
    };
    let mut room = [0; BUFFER_BYTES];
    let mut fields = [std::ptr::null_mut(); pg_sys::MAXDATEFIELDS as usize];
    let mut types = [0; pg_sys::MAXDATEFIELDS as usize];
    let (mut count, mut found) = (0, 0);
    let mut value = pg_sys::pg_itm_in::default();
    let most = pg_sys::MAXDATEFIELDS as i32;
    // SAFETY: the string is terminated, and the fields are as many as is said; the last function writes to its string, which is ours.
    unsafe {
        let (fields, types) = (fields.as_mut_ptr(), types.as_mut_ptr());
        let split =
            pg_sys::ParseDateTime(text.as_ptr(), room.as_mut_ptr(), BUFFER_BYTES, fields, types, most, &mut count);
        let range = pg_sys::INTERVAL_FULL_RANGE as i32;
        let is_delta = split == 0 && pg_sys::DecodeInterval(fields, types, count, range, &mut found, &mut value) == 0;
        let mut text = text.into_bytes_with_nul();
        let is_delta = is_delta || pg_sys::DecodeISO8601Interval(text.as_mut_ptr().cast(), &mut found, &mut value) == 0;
        is_delta && found == pg_sys::DTK_DELTA as i32
    }
}
