//! COPY FROM. Batches of datums take the place of lines in the COPY implementation of each kind of table.

use super::errors;
use super::options::{self, ImportOptions};
use crate::cluster::executor::write;
use crate::cluster::transport::copy_value;
use crate::datasets::input::Input;
use crate::datasets::location::Location;
use crate::pg::copy::{BatchSource, Progress, Statement, TypedRows, binary_format};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::types::assignment_casts::AssignmentCasts;
use crate::pg::types::exact_text::ExactArrays;
use crate::pg::{Rel, check_for_interrupts};
use crate::pipelines::settings::reader_memory;
use crate::pipelines::transform::column_type;
use crate::{columnar, hypertable};
use orochi_formats::dataset::partition_columns;
use orochi_formats::datums::{Batch, Target, Value, split_error};
use orochi_formats::options::Format;
use orochi_formats::parquet_batches::{BatchReader, Column, Matching};
use orochi_formats::typed::{ColumnType, Converter};

/// Returns the number of rows.
pub fn import(statement: &Statement) -> Result<u64, OrochiError> {
    let (location, options) = (Location::of(statement, Some(Format::Parquet))?, ImportOptions::of(statement)?);
    let open = statement.open_target();
    let table = open.rel();
    let needs_text = options.has_native || !Statement::can_load(table);
    let column = |(name, kind)| {
        let target = Some(binary_format(kind)).filter(|target| !needs_text || *target == Target::Json);
        let converter = Converter::new(column_type(kind)).with_casts(AssignmentCasts::of_session());
        Column { name, target: target.unwrap_or(Target::Other), converter }
    };
    let columns: Vec<_> = statement.typed_columns(table).into_iter().map(column).collect();
    if columns.is_empty() {
        return Err(errors::no_columns());
    }
    let inputs = Input::list(&location, Some(Format::Parquet), options.ignores_table_log)?.into_iter();
    let files = Files { inputs, columns, matching: options.matching, current: None, file_start: 0, rows: 0 };
    let _scope = (Progress::begin(statement, Some(table.oid())), ExactArrays::begin());
    if needs_text { load_text(statement, table, files) } else { Ok(load_datums(statement, table, files)) }
}

fn load_on_cluster(statement: &Statement) -> Option<u64> {
    if write::is_standalone() { None } else { write::copy::fill(statement, hypertable::copy::router).or_raise() }
}

fn load_datums(statement: &Statement, table: Rel, files: Files) -> u64 {
    TypedRows::feed(statement, table, Box::new(files), |statement, rows| {
        load_on_cluster(statement).unwrap_or_else(|| {
            rows.filter(statement);
            hypertable::copy::execute(statement)
                .or_else(|| {
                    (statement.fills_table() && columnar::copy::is_wanted())
                        .then(|| columnar::copy::execute(statement))?
                })
                .unwrap_or_else(|| statement.load(table, hypertable::copy::router))
        })
    })
}

/// Views, foreign tables, FREEZE and ON_ERROR need PostgreSQL's own COPY, which reads only lines.
fn load_text(statement: &Statement, table: Rel, mut files: Files) -> Result<u64, OrochiError> {
    // Opens a stream's temporary file now, since PostgreSQL reads in a memory context that lasts for one row.
    files.open_next()?;
    let has_on_error =
        statement.options().iter().any(|(name, value)| name == "on_error" && !value.eq_ignore_ascii_case("stop"));
    let skips: Vec<_> = files.columns.iter().map(|it| has_on_error && rejects_prose(&it.converter.column)).collect();
    let read =
        |lines: &mut Vec<u8>| files.next_batch().map(|batch| write_lines(&batch, &skips, lines).or_raise()).is_some();
    let rows = statement.as_text_input(&options::NATIVE).with_reader(read, |statement| {
        load_on_cluster(statement)
            .or_else(|| statement.fills_table().then(|| hypertable::copy::execute(statement))?)
            .or_else(|| statement.execute_with_rewritten_defaults(table))
    });
    Ok(rows.unwrap_or_else(|| statement.raise_refusal()))
}

/// Whether the input function is certain to reject an error message.
fn rejects_prose(column: &ColumnType) -> bool {
    use ColumnType::{Array, Bits, Boolean, Composite, TimeTz, Uuid};
    column.is_number()
        || column.is_temporal()
        || matches!(column, Array { .. } | Bits { .. } | Boolean | Composite(_) | TimeTz | Uuid)
}

/// In the columns that `skips` marks, an error message replaces the bad value, so that ON_ERROR skips and logs its row.
fn write_lines(batch: &Batch, skips: &[bool], lines: &mut Vec<u8>) -> Result<(), OrochiError> {
    for row in 0..batch.rows {
        for (column, number) in batch.columns.iter().zip(1_usize..) {
            match column.get(row) {
                Value::Text(text) => copy_value(lines, text.strip_suffix(b"\0")),
                Value::Null => copy_value(lines, None),
                Value::Invalid(error) if skips[number - 1] => {
                    copy_value(lines, Some(format!("<{}>", split_error(error).1.escape_ascii()).as_bytes()))
                }
                Value::Invalid(error) => {
                    let (row, (sqlstate, why)) = (batch.start - batch.file_start + row as u64 + 1, split_error(error));
                    let cause = format!("row {row}, column {number}: {}", String::from_utf8_lossy(why));
                    return Err(errors::new(sqlstate.into(), errors::could_not("read", batch.file), cause, None));
                }
                Value::Word(_) | Value::Reference(_) => {
                    return Err(OrochiError::Internal("unexpected datum in a batch of text".into()));
                }
            }
            lines.push(if number == batch.columns.len() { b'\n' } else { b'\t' });
        }
    }
    Ok(())
}

/// The batches of all files.
struct Files {
    inputs: std::vec::IntoIter<Input>,
    columns: Vec<Column>,
    matching: Matching,
    current: Option<(Input, BatchReader)>,
    /// The rows before the current file, and those read so far.
    file_start: u64,
    rows: u64,
}

impl Files {
    fn open_next(&mut self) -> Result<bool, OrochiError> {
        (self.current, self.file_start) = (None, self.rows);
        let Some(input) = self.inputs.next() else { return Ok(false) };
        let (blob, constants) = (input.open(self.columns.len())?, partition_columns(&input.name));
        let reader = BatchReader::open(blob, &self.columns, &constants, self.matching, reader_memory())
            .map_err(|error| input.explain(error))?;
        self.current = Some((input, reader));
        Ok(true)
    }

    /// The rows of the next batch, which are 0 at the end.
    fn advance(&mut self) -> Result<usize, OrochiError> {
        loop {
            check_for_interrupts();
            let rows = self
                .current
                .as_mut()
                .map_or(Ok(0), |(input, reader)| reader.advance().map_err(|error| input.explain(error)))?;
            if rows > 0 || !self.open_next()? {
                return Ok(rows);
            }
        }
    }
}

// SAFETY: `import` derives `columns` from the statement, each with its binary format or as text.
unsafe impl BatchSource for Files {
    fn next_batch(&mut self) -> Option<Batch<'_>> {
        let (rows, start) = (self.advance().or_raise(), self.rows);
        self.rows += rows as u64;
        let (input, reader) = self.current.as_ref()?;
        Some(Batch { file: &input.name, file_start: self.file_start, start, rows, columns: reader.columns() })
    }
}
