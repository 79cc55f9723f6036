//! COPY FROM with JSON, and from S3 in PostgreSQL's own formats. Both feed PostgreSQL's parser through a callback.

use super::copy_json::JsonLines;
use crate::cluster::executor::write;
use crate::datasets::input::Input;
use crate::datasets::location::Location;
use crate::parquet::NATIVE_OPTIONS;
use crate::pg::copy::{Endpoint, Statement};
use crate::pg::error::{OrRaise, OrochiError, capture};
use crate::pg::{Rel, server};
use crate::{columnar, hypertable};
use orochi_formats::blob::Content;
use orochi_formats::inference::format_in_name;
use orochi_formats::options::Format;
use std::io::Read;

const READ_BYTES: u64 = 256 << 10;
pub(super) const IGNORE_TABLE_LOG: &str = "ignore_table_log";

/// Whether the statement is for this module rather than for PostgreSQL.
pub fn is_requested(statement: &Statement) -> bool {
    statement.reads_into_table() && (s3_url(statement).is_some() || format(statement) == Some(Format::Json))
}

/// Returns the number of rows.
pub fn import(statement: &Statement) -> Result<u64, OrochiError> {
    let location = Location::of(statement, format(statement))?;
    let open = statement.open_target();
    match format(statement) {
        Some(Format::Json) => import_json(statement, open.rel(), &location),
        format => import_objects(statement, open.rel(), &location, format),
    }
}

fn s3_url(statement: &Statement) -> Option<String> {
    let Endpoint::File(name) = statement.endpoint() else { return None };
    let name = name.to_string_lossy();
    (name.starts_with("s3://") || name.starts_with("s3a://")).then(|| name.into_owned())
}

/// CSV or JSON. Only in S3 does the name count, since PostgreSQL reads a local `a.json` in its text format.
fn format(statement: &Statement) -> Option<Format> {
    match statement.options().into_iter().find(|(name, _)| name == "format") {
        // From PostgreSQL 16 on, `FORMAT json` is a syntax error without quotes. The other names need none.
        Some((_, name)) => match name.as_str() {
            "csv" => Some(Format::Csv),
            "json" | "jsonl" | "ndjson" => Some(Format::Json),
            _ => None,
        },
        None => format_in_name(&s3_url(statement)?),
    }
}

fn ignores_table_log(statement: &Statement) -> Result<bool, OrochiError> {
    let given = statement.options().into_iter().find(|(name, _)| name == IGNORE_TABLE_LOG);
    match given.map(|(_, value)| value.to_lowercase()).as_deref() {
        None | Some("false" | "off" | "0") => Ok(false),
        Some("true" | "on" | "1") => Ok(true),
        Some(_) => Err(OrochiError::InvalidOption {
            what: format!("invalid value for COPY option \"{IGNORE_TABLE_LOG}\""),
            hint: "The value must be true or false.".into(),
        }),
    }
}

fn import_json(statement: &Statement, table: Rel, location: &Location) -> Result<u64, OrochiError> {
    let inputs = Input::list(location, Some(Format::Json), ignores_table_log(statement)?)?;
    let mut lines = JsonLines::open(statement, table, inputs)?;
    let text_input = statement.as_text_input(&NATIVE_OPTIONS);
    Ok(text_input.with_reader(|buffer| lines.read(buffer).or_raise(), |statement| execute(statement, table)))
}

/// Each object is a COPY of its own, because it may have a header, an end marker or an unterminated last line.
fn import_objects(
    statement: &Statement,
    table: Rel,
    location: &Location,
    format: Option<Format>,
) -> Result<u64, OrochiError> {
    let implied_format = (format == Some(Format::Csv)).then_some(c"csv");
    let mut rows = 0;
    for input in Input::list(location, format, ignores_table_log(statement)?)? {
        let content = Content::new(input.open(0)?);
        let mut stream = content.and_then(|content| content.stream(0)).map_err(|error| input.explain(error))?;
        let read = |buffer: &mut Vec<u8>| {
            let length = stream.by_ref().take(READ_BYTES).read_to_end(buffer);
            length.map_err(|error| input.explain(error)).or_raise() > 0
        };
        let stream_input = statement.as_stream_input(IGNORE_TABLE_LOG, implied_format);
        rows += capture::with_context(Some(&format!("object \"{}\"", input.name)), || {
            stream_input.with_reader(read, |statement| execute(statement, table))
        });
        server::next_command();
    }
    Ok(rows)
}

/// Takes the path that the utility hook would take for a local file.
fn execute(statement: &Statement, table: Rel) -> u64 {
    if !write::is_standalone()
        && let Some(rows) = write::copy::fill(statement, hypertable::copy::router).or_raise()
    {
        return rows;
    }
    let may_use_workers = statement.fills_table() && columnar::copy::is_wanted();
    hypertable::copy::execute(statement)
        .or_else(|| may_use_workers.then(|| columnar::copy::execute(statement))?)
        .or_else(|| statement.execute_with_rewritten_defaults(table))
        .unwrap_or_else(|| statement.raise_refusal())
}
