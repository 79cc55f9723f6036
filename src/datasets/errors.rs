//! The errors of finding and reading data files. Messages name the format if it is known.

use crate::pg::error::OrochiError;
use crate::pg::types::encoding;
use orochi_formats::dataset::ManagedTable;
use orochi_formats::options::Format;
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

pub fn sqlstate(error: &io::Error, of_format: PgSqlErrorCode) -> PgSqlErrorCode {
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

pub fn format_name(format: Format) -> &'static str {
    match format {
        Format::Csv => "CSV",
        Format::Json => "JSON",
        Format::Parquet => "Parquet",
        Format::Avro => "Avro",
    }
}

/// `file` is empty for a stream.
pub fn could_not(verb: &str, format: Option<Format>, file: &str) -> String {
    let format = format.map(|format| format!("{} ", format_name(format))).unwrap_or_default();
    if file.is_empty() {
        format!("could not {verb} {format}data")
    } else {
        format!("could not {verb} {format}file \"{file}\"")
    }
}

pub fn read(format: Option<Format>, file: &str, error: impl Into<Error>) -> OrochiError {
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
    new(sqlstate, could_not("read", format, file), error, hint)
}

pub fn no_files(format: Option<Format>, path: &str) -> OrochiError {
    let hint = match format {
        Some(Format::Parquet) => {
            "COPY reads on the server. For a file on the client, use psql's \\copy with (FORMAT parquet)."
        }
        _ => "The server reads the path. For a file on the client, use psql's \\copy.",
    };
    new(ERRCODE_UNDEFINED_FILE, could_not("read", format, path), "no data file matches the path", Some(hint))
}

pub fn managed(table: &ManagedTable) -> OrochiError {
    let hint = "Export it as plain Parquet files, or use the option ignore_table_log to load all its files.";
    new(ERRCODE_FEATURE_NOT_SUPPORTED, format!("cannot copy from {}", table.format), table, Some(hint))
}
