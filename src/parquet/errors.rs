//! The errors of Parquet COPY.

use super::sys::shredder::Unwritable;
use crate::datasets::errors::{self, sqlstate};
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use orochi_formats::options::Format;
use pgrx::PgSqlErrorCode::*;
use std::io;

pub use errors::new;

/// `file` is empty for a stream.
pub fn could_not(verb: &str, file: &str) -> String {
    errors::could_not(verb, Some(Format::Parquet), file)
}

pub fn write(file: &str, error: &io::Error) -> OrochiError {
    new(sqlstate(error, ERRCODE_PROGRAM_LIMIT_EXCEEDED), could_not("write", file), error, None)
}

pub fn unwritable(column: &str, row: u64, cause: &Unwritable) -> OrochiError {
    let cast = Some("Cast the column to text.");
    let (sqlstate, hint) = match cause {
        Unwritable::Infinite => (
            ERRCODE_DATETIME_FIELD_OVERFLOW,
            Some("Use the option allow_infinity, whose values DuckDB and Orochi can read, or cast the column to text."),
        ),
        Unwritable::OutOfRange | Unwritable::NotANumber => (ERRCODE_NUMERIC_VALUE_OUT_OF_RANGE, cast),
        Unwritable::TooManyDigits => (
            ERRCODE_NUMERIC_VALUE_OUT_OF_RANGE,
            Some("Round the column, change the option numeric_scale, or use numeric_as 'double'."),
        ),
        Unwritable::TooDeep => (ERRCODE_PROGRAM_LIMIT_EXCEEDED, cast),
        Unwritable::ArrayShape => (ERRCODE_ARRAY_ELEMENT_ERROR, cast),
        Unwritable::OutOfMemory => (ERRCODE_OUT_OF_MEMORY, None),
    };
    new(sqlstate, format!("cannot write column \"{column}\" of row {row} to Parquet"), cause, hint)
}

pub fn string_fallback(column: &str, kind: Oid) -> OrochiError {
    let (kind, hint) = match BuiltinType::of(kind) {
        Some(BuiltinType::Numeric) => {
            ("numeric".into(), "Cast it to numeric(p, s), or set the option numeric_as to 'decimal' or 'double'.")
        }
        _ => (
            catalog::type_name(kind).replace("pg_catalog.", ""),
            "Cast it to a type that Parquet has, or to text to silence this notice.",
        ),
    };
    let cause = format!("no Parquet type holds every {kind} value, so other tools will compare it as text");
    new(ERRCODE_SUCCESSFUL_COMPLETION, format!("column \"{column}\" is exported as a string"), cause, Some(hint))
}

pub fn no_columns() -> OrochiError {
    OrochiError::Unsupported { what: "COPY with format parquet needs at least one column".into(), hint: None }
}
