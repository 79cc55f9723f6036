//! PostgreSQL's built-in assignment casts, for the values of Parquet and Avro.

use super::encoding::database_to_utf8;
use super::exact_text::ExactText;
use super::zone_rules::ZoneRules;
use crate::catalog;
use crate::error::{Failure, capture};
use crate::executor::output_styles::Styles;
use crate::fmgr::function;
use crate::memory::Context;
use crate::pg_sys::{self, Oid};
use orochi_formats::Malformed;
use orochi_formats::typed::{Casts, SqlType};
use pgrx::PgSqlErrorCode::*;
use std::cell::Cell;
use std::ffi::CString;

/// Valid while the session's time zone stays the same.
pub struct AssignmentCasts {
    is_utc: bool,
    last_lookup: Cell<Option<(SqlType, SqlType, Oid)>>,
}

impl AssignmentCasts {
    pub fn of_session() -> Self {
        Self { is_utc: ZoneRules::session().fixed_offset() == Some(0), last_lookup: Cell::new(None) }
    }

    /// A built-in function of one argument.
    fn lookup(&self, from: SqlType, to: SqlType) -> Option<Oid> {
        if let Some((.., cast)) = self.last_lookup.get().filter(|last| (last.0, last.1) == (from, to)) {
            return Some(cast);
        }
        let (context, mut cast) = (pg_sys::CoercionContext::COERCION_ASSIGNMENT, Oid::INVALID);
        // SAFETY: catalog lookups of built-in types, and of the function that the first one has found.
        let exists = unsafe {
            pg_sys::find_coercion_pathway(oid(to), oid(from), context, &mut cast)
                == pg_sys::CoercionPathType::COERCION_PATH_FUNC
                && pg_sys::get_func_nargs(cast) == 1
        };
        (exists && catalog::is_builtin(cast)).then_some(cast).inspect(|_| self.last_lookup.set(Some((from, to, cast))))
    }
}

impl Casts for AssignmentCasts {
    fn is_utc(&self) -> bool {
        self.is_utc
    }

    fn has_default_styles(&self) -> bool {
        Styles::current().is_none()
    }

    fn literal(&self, text: &str, from: SqlType, to: SqlType) -> Result<String, Malformed> {
        let refusal = |sqlstate| {
            let [from, to] = [from, to].map(|kind| match kind {
                SqlType::Integer => "integer".into(),
                _ => catalog::type_name(oid(kind)).replace("pg_catalog.", ""),
            });
            Malformed::Cast { message: format!("cannot cast \"{text:.200}\" from type {from} to {to}"), sqlstate }
        };
        let cast = (to != SqlType::Text).then(|| self.lookup(from, to).ok_or_else(|| refusal("22P02"))).transpose()?;
        // These casts would return NULL.
        if matches!(to, SqlType::Time | SqlType::TimeTz) && !text.contains(|c: char| c.is_ascii_digit()) {
            return Err(refusal("22008"));
        }
        catch_bad_value(|| {
            let value = function::input(oid(from), &CString::new(text).unwrap_or_default());
            let _exact = cast.map(|_| ExactText::begin());
            // SAFETY: `value` has the source type, which the cast maps to the target type. The text is copied at once.
            let result = unsafe {
                match cast {
                    Some(cast) => function::output(oid(to), function::call(cast, [value])),
                    None => function::output(oid(from), value),
                }
            };
            String::from_utf8_lossy(&database_to_utf8(result.to_bytes())).into_owned()
        })
    }

    fn timestamp(&self, datum: i64, has_zone: bool, to: SqlType) -> Option<i64> {
        let from = if has_zone { SqlType::TimestampTz } else { SqlType::Timestamp };
        let cast = self.lookup(from, to).filter(|_| to != SqlType::TimeTz)?;
        // SAFETY: the function takes one timestamp, which is an integer passed by value.
        Some(unsafe { function::call(cast, [datum.into()]) }.value() as i64)
    }
}

/// Runs built-in conversions in a temporary memory context. They hold no resources, so a bad value needs no rollback.
fn catch_bad_value(convert: impl FnOnce() -> String) -> Result<String, Malformed> {
    let scratch = Context::current().child(c"Orochi cast");
    let result = scratch.run(|| capture::catch(convert)).map_err(|caught| {
        let Failure { sqlstate, message, .. } = caught.failure();
        let sqlstate = match sqlstate {
            ERRCODE_NUMERIC_VALUE_OUT_OF_RANGE => "22003",
            ERRCODE_DATETIME_FIELD_OVERFLOW | ERRCODE_INTERVAL_FIELD_OVERFLOW => "22008",
            // NaN as money is an unsupported feature.
            ERRCODE_INVALID_TEXT_REPRESENTATION | ERRCODE_INVALID_DATETIME_FORMAT | ERRCODE_FEATURE_NOT_SUPPORTED => {
                "22P02"
            }
            _ => caught.rethrow(),
        };
        Malformed::Cast { message, sqlstate }
    });
    // SAFETY: `run` has switched back, and the result is in Rust's memory.
    unsafe { scratch.delete() };
    result
}

fn oid(kind: SqlType) -> Oid {
    match kind {
        SqlType::Boolean => pg_sys::BOOLOID,
        SqlType::Integer => pg_sys::INT8OID,
        SqlType::Float4 => pg_sys::FLOAT4OID,
        SqlType::Float8 => pg_sys::FLOAT8OID,
        SqlType::Numeric => pg_sys::NUMERICOID,
        SqlType::Money => pg_sys::MONEYOID,
        SqlType::Date => pg_sys::DATEOID,
        SqlType::Time => pg_sys::TIMEOID,
        SqlType::TimeTz => pg_sys::TIMETZOID,
        SqlType::Timestamp => pg_sys::TIMESTAMPOID,
        SqlType::TimestampTz => pg_sys::TIMESTAMPTZOID,
        SqlType::Interval => pg_sys::INTERVALOID,
        SqlType::Uuid => pg_sys::UUIDOID,
        SqlType::Text => pg_sys::TEXTOID,
        SqlType::Bytea => pg_sys::BYTEAOID,
        SqlType::Bits => pg_sys::BITOID,
    }
}
