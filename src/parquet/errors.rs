//! The errors of Parquet COPY.

use super::sys::shredder::Unwritable;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::types::encoding;
use orochi_formats::dataset::ManagedTable;
use orochi_formats::parquet_batches::Error;
use pgrx::PgSqlErrorCode::{self, *};
use std::io::{self, ErrorKind};

/// `cause` becomes the detail. Both texts may quote a file's content.
pub fn new(sqlstate: PgSqlErrorCode, what: String, cause: impl ToString, hint: Option<&'static str>) -> OrochiError {
    let [what, mut detail] = [what, format!("{}.", cause.to_string().trim_end_matches('.'))]
        .map(|text| encoding::message(text.as_bytes()).to_string_lossy().into_owned());
    detail.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
    OrochiError::OperationFailed { what, sqlstate, detail, hint }
}

fn sqlstate(error: &io::Error, of_format: PgSqlErrorCode) -> PgSqlErrorCode {
    match error.kind() {
        ErrorKind::NotFound => ERRCODE_UNDEFINED_FILE,
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => ERRCODE_INSUFFICIENT_PRIVILEGE,
        ErrorKind::IsADirectory | ErrorKind::NotADirectory => ERRCODE_WRONG_OBJECT_TYPE,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => ERRCODE_DISK_FULL,
        ErrorKind::OutOfMemory => ERRCODE_OUT_OF_MEMORY,
        _ if error.raw_os_error().is_some() => ERRCODE_IO_ERROR,
        _ => of_format,
    }
}

/// `file` is empty for a stream.
pub fn could_not(verb: &str, file: &str) -> String {
    if file.is_empty() {
        format!("could not {verb} Parquet data")
    } else {
        format!("could not {verb} Parquet file \"{file}\"")
    }
}

pub fn read(file: &str, error: impl Into<Error>) -> OrochiError {
    let error = error.into();
    let (sqlstate, hint) = match &error {
        Error::Io(error) => (sqlstate(error, ERRCODE_BAD_COPY_FILE_FORMAT), None),
        Error::MissingField { .. } => (
            ERRCODE_UNDEFINED_COLUMN,
            Some("List the columns to fill, or use the option missing_fields 'null' or match_by 'position'."),
        ),
        Error::ExtraField(_) => {
            (ERRCODE_BAD_COPY_FILE_FORMAT, Some("Use the option extra_fields 'ignore' to skip it."))
        }
        Error::AmbiguousField(_) => (ERRCODE_AMBIGUOUS_COLUMN, Some("Use the option match_by 'position'.")),
    };
    new(sqlstate, could_not("read", file), error, hint)
}

pub fn write(file: &str, error: &io::Error) -> OrochiError {
    new(sqlstate(error, ERRCODE_PROGRAM_LIMIT_EXCEEDED), could_not("write", file), error, None)
}

pub fn no_files(path: &str) -> OrochiError {
    let hint = "COPY reads on the server. For a file on the client, use psql's \\copy with (FORMAT parquet).";
    new(ERRCODE_UNDEFINED_FILE, could_not("read", path), "no data file matches the path", Some(hint))
}

pub fn managed(table: &ManagedTable) -> OrochiError {
    let hint = "Export it as plain Parquet files, or use the option ignore_table_log to load all its files.";
    new(ERRCODE_FEATURE_NOT_SUPPORTED, format!("cannot copy from {}", table.format), table, Some(hint))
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
