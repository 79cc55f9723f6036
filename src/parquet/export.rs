//! COPY TO.

use super::atomic_file::AtomicFile;
use super::errors;
use super::options::ExportOptions;
use super::sys::shredder::Shredder;
use crate::datasets::location::Location;
use crate::objects::fault::{Fault, FaultExt};
use crate::objects::settings;
use crate::objects::upload::ObjectWriter;
use crate::pg::check_for_interrupts;
use crate::pg::copy::program::Program;
use crate::pg::copy::{OutputColumn, Progress, Query, Statement, client};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::PlannedStmt;
use orochi_formats::options::Format;
use orochi_formats::parquet_writer::Writer;
use pgrx::PgSqlErrorCode::ERRCODE_DUPLICATE_COLUMN;
use std::collections::HashSet;

const CREATED_BY: &str = concat!("orochi version ", env!("CARGO_PKG_VERSION"));
const PROGRESS_ROWS: u64 = 256;

/// Returns the number of rows.
pub fn export(statement: &Statement, planned: &PlannedStmt) -> Result<u64, OrochiError> {
    let (location, options) = (Location::of(statement, Some(Format::Parquet))?, ExportOptions::of(statement)?);
    let query = Query::start(statement, planned)?;
    check_names(&query.columns)?;
    let mut shredder = Shredder::new(&query.columns, options.types)?;
    shredder.fallbacks.iter().for_each(|(column, kind)| errors::string_fallback(column, *kind).notice());
    let (name, progress) = (location.name(), Progress::begin(statement, query.table));
    let (mut output, mut rows, mut size) = (Output::open(&location, query.columns.len())?, 0_u64, 0);
    let mut write = |bytes: &[u8]| {
        check_for_interrupts();
        output.write(&name, bytes).or_raise();
        size += bytes.len() as u64;
        progress.bytes(size);
    };
    let failed = |error| errors::write(&name, &error);
    let mut writer = Writer::new(&shredder.fields, options.settings, &mut write).map_err(failed)?;
    query.run(|values, nulls| {
        rows += 1;
        // SAFETY: the shredder was planned for this query's columns.
        if let Err((column, cause)) = unsafe { shredder.write(values, nulls, &mut writer) } {
            errors::unwritable(&shredder.fields[column].0, rows, &cause).raise();
        }
        writer.end_row().map_err(failed).or_raise();
        if rows.is_multiple_of(PROGRESS_ROWS) {
            progress.rows(rows);
        }
    });
    writer.finish(CREATED_BY).map_err(failed)?;
    output.finish(&name).map(|()| rows)
}

fn check_names(columns: &[OutputColumn]) -> Result<(), OrochiError> {
    let mut names = HashSet::new();
    if let Some(column) = columns.iter().find(|column| !names.insert(&column.name)) {
        let what = format!("column \"{}\" specified more than once", column.name);
        return Err(errors::new(
            ERRCODE_DUPLICATE_COLUMN,
            what,
            "Parquet fields need distinct names",
            Some("Add column aliases."),
        ));
    }
    if columns.is_empty() { Err(errors::no_columns()) } else { Ok(()) }
}

enum Output<'a> {
    Client,
    Program(Program<'a>),
    File(AtomicFile),
    Object(ObjectWriter),
}

impl<'a> Output<'a> {
    fn open(location: &'a Location, columns: usize) -> Result<Self, OrochiError> {
        match location {
            Location::Client => client::begin_output(columns).map(|()| Self::Client),
            Location::Program(command) => Program::for_writing(command).map(Self::Program),
            Location::File(path) => {
                AtomicFile::create(path.as_ref()).map(Self::File).map_err(|error| errors::write(path, &error))
            }
            Location::S3 { bucket, key } if settings::are_complete() => {
                Ok(Self::Object(ObjectWriter::new(bucket, key)))
            }
            Location::S3 { .. } => Err(Fault::NotSet.at(errors::could_not("write", &location.name()))),
        }
    }

    fn write(&mut self, name: &str, bytes: &[u8]) -> Result<(), OrochiError> {
        match self {
            Self::Client => client::send(bytes),
            Self::Program(program) => program.write(bytes)?,
            Self::File(file) => file.write(bytes).map_err(|error| errors::write(name, &error))?,
            Self::Object(object) => object.write(bytes).map_err(|fault| fault.at(errors::could_not("write", name)))?,
        }
        Ok(())
    }

    fn finish(self, name: &str) -> Result<(), OrochiError> {
        match self {
            Self::Client => client::end_output(),
            Self::Program(program) => program.finish()?,
            Self::File(file) => file.finish().map_err(|error| errors::write(name, &error))?,
            Self::Object(object) => object.finish().map_err(|fault| fault.at(errors::could_not("write", name)))?,
        }
        Ok(())
    }
}
