//! Turns the objects of JSON files into the lines of COPY's text format, with the reader of pipelines.

use super::arguments::check_options;
use super::copy::IGNORE_TABLE_LOG;
use crate::cluster::transport::copy_value;
use crate::datasets::errors;
use crate::datasets::input::Input;
use crate::parquet::NATIVE_OPTIONS;
use crate::pg::Rel;
use crate::pg::copy::Statement;
use crate::pg::error::OrochiError;
use crate::pipelines::settings::reader_memory;
use crate::pipelines::transform::{column_type, field_kind};
use orochi_formats::blob::Content;
use orochi_formats::dataset::partition_columns;
use orochi_formats::options::{Format, Options};
use orochi_formats::reader::{self, Progress, Reader, Sink};
use orochi_formats::typed::Converter;
use orochi_formats::{Field, Fields, Malformed, Parser, Selector, Value};
use pgrx::PgSqlErrorCode::ERRCODE_SYNTAX_ERROR;
use std::io;
use std::ops::Range;
use std::rc::Rc;

const READER_OPTIONS: [&str; 2] = ["extra_fields", "encoding"];
const BATCH_BYTES: usize = 256 << 10;

pub struct JsonLines {
    inputs: std::vec::IntoIter<Input>,
    current: Option<(Input, Box<dyn Reader>)>,
    options: Options,
    fields: Rc<Fields>,
    converters: Vec<Converter>,
    parser: Parser,
}

impl JsonLines {
    pub fn open(statement: &Statement, table: Rel, inputs: Vec<Input>) -> Result<Self, OrochiError> {
        let mut slots = Vec::new();
        let mut converters = Vec::new();
        for (name, kind) in statement.typed_columns(table) {
            slots.push(Field { name, selector: Selector::Name, kind: field_kind(kind) });
            converters.push(Converter::new(column_type(kind)));
        }
        if slots.is_empty() {
            let what = "COPY with format json needs at least one column".into();
            return Err(OrochiError::Unsupported { what, hint: None });
        }
        // As in any COPY, DateStyle gives the order of day and month.
        let fields = Rc::new(Fields::new(slots, true));
        let parser = Parser::new(Rc::clone(&fields));
        let options = reader_options(statement)?;
        let mut lines = Self { inputs: inputs.into_iter(), current: None, options, fields, converters, parser };
        // Opens a stream's temporary file now, since PostgreSQL reads in a memory context that lasts for one row.
        lines.open_next()?;
        Ok(lines)
    }

    fn open_next(&mut self) -> Result<(), OrochiError> {
        self.current = None;
        let Some(input) = self.inputs.next() else { return Ok(()) };
        let open =
            |content| reader::open(Format::Json, &self.options, &self.fields, &content, 0, true, reader_memory());
        let reader = Content::new(input.open(self.converters.len())?).and_then(open);
        let reader = reader.map_err(|error| input.explain(error))?;
        self.current = Some((input, reader));
        Ok(())
    }

    /// Appends some lines. False after the last file.
    pub fn read(&mut self, lines: &mut Vec<u8>) -> Result<bool, OrochiError> {
        let Some((input, reader)) = &mut self.current else { return Ok(false) };
        let mut messages = Messages::default();
        let progress = reader.read(&mut messages).map_err(|error| input.explain(error))?;
        let layout = reader.layout().clone().with_constants(partition_columns(&input.name));
        for (position, message) in messages.held {
            let converted = message.and_then(|range| {
                self.parser.parse::<Malformed>(&layout, &messages.bytes[range], |row| {
                    for (slot, converter) in self.converters.iter().enumerate() {
                        match row.convert(slot, converter)? {
                            Value::Text(text) => copy_value(lines, Some(text.as_bytes())),
                            Value::Null | Value::Missing => copy_value(lines, None),
                        }
                        lines.push(if slot + 1 == self.converters.len() { b'\n' } else { b'\t' });
                    }
                    Ok(())
                })
            });
            converted.map_err(|error| input.explain(io::Error::other(format!("at byte {position}: {error}"))))?;
        }
        if progress != Progress::More {
            self.open_next()?;
        }
        Ok(true)
    }
}

fn reader_options(statement: &Statement) -> Result<Options, OrochiError> {
    let known = [&READER_OPTIONS[..], &[IGNORE_TABLE_LOG], &NATIVE_OPTIONS].concat();
    let mut given = serde_json::Map::new();
    for (name, value) in statement.options() {
        if name != "format" && !known.contains(&name.as_str()) {
            let detail = format!("COPY FROM with format json accepts {}", known.join(", "));
            return Err(errors::new(ERRCODE_SYNTAX_ERROR, format!("option \"{name}\" not recognized"), detail, None));
        }
        if given.insert(name.clone(), value.into()).is_some() {
            let detail = format!("option \"{name}\" is specified more than once");
            return Err(errors::new(ERRCODE_SYNTAX_ERROR, "conflicting or redundant options".into(), detail, None));
        }
    }
    given.retain(|name, _| READER_OPTIONS.contains(&name.as_str()));
    given.entry("extra_fields").or_insert(if statement.has_column_list() { "ignore" } else { "error" }.into());
    check_options(Format::Json, given)
}

#[derive(Default)]
struct Messages {
    /// The position of each, and its place in `bytes`.
    held: Vec<(i64, Result<Range<usize>, Malformed>)>,
    bytes: Vec<u8>,
}

impl Sink for Messages {
    fn is_full(&self) -> bool {
        self.bytes.len() >= BATCH_BYTES
    }

    fn push(&mut self, positions: Range<i64>, bytes: &[u8], error: Option<Malformed>) {
        let range = self.bytes.len()..self.bytes.len() + bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.held.push((positions.start, error.map_or(Ok(range), Err)));
    }
}
