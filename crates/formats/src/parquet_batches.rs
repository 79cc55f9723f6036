//! Reads a Parquet file column by column into batches of datums, for COPY.

use super::blob::Blob;
use super::datums::{self, Cell, Target, Vector};
use super::memory::Budget;
use super::parquet::{ParquetFile, to_io_error};
use super::parquet_casts::{Cast, Fallback};
use super::parquet_footer::Footer;
use super::reader::catch_panic;
use super::record::RecordWriter;
use super::typed::Converter;
use super::{Constants, Field, Fields, Kind, Selector};
use std::io;
use std::sync::Arc;

const BATCH_ROWS: usize = 512;
/// Divided among the columns, each of which may exceed its share by one value.
const BATCH_BYTES: usize = 4 << 20;

/// A column to fill.
pub struct Column {
    pub name: String,
    pub target: Target,
    pub converter: Converter,
}

/// How fields are assigned to columns.
#[derive(Clone, Copy)]
pub struct Matching {
    pub by_position: bool,
    pub allows_extra: bool,
    pub allows_missing: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the file has no field for column \"{column}\". Its fields are: {fields:.500}")]
    MissingField { column: String, fields: String },
    #[error("the target has no column for field \"{0:.200}\"")]
    ExtraField(String),
    #[error("{0}")]
    AmbiguousField(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

enum Source {
    Flat { column: usize, cast: Cast, fallback: Fallback },
    Nested { field: usize, fallback: Fallback },
    Constant(Option<String>),
}

/// Columns are refilled independently, since large values end a vector early.
struct Cursor {
    source: Source,
    vector: Vector,
    position: usize,
}

pub struct BatchReader {
    file: ParquetFile,
    cursors: Vec<Cursor>,
    rows: usize,
}

impl BatchReader {
    /// `constants` supply the columns that the file lacks.
    pub fn open(
        blob: Arc<dyn Blob>,
        columns: &[Column],
        constants: &Constants,
        matching: Matching,
        memory_limit: usize,
    ) -> Result<Self, Error> {
        let budget = Budget::new(memory_limit);
        let footer = catch_panic(|| Footer::read(&*blob, &budget))?;
        let names: Vec<_> = catch_panic(|| Ok(footer.field_names().map(str::to_owned).collect()))?;
        let slot = |column: &Column| Field { name: column.name.clone(), selector: Selector::Name, kind: Kind::Plain };
        let slots = Fields::new(columns.iter().map(slot).collect(), true);
        let constant_of = slots.best_matches(constants.iter().map(|constant| constant.0.as_str()));
        let field_of = match matching.by_position {
            true => (0..columns.len()).map(|index| (index < names.len()).then_some(index)).collect(),
            false => slots.bind(&names, false).map_err(Error::AmbiguousField)?,
        };
        let wanted: Vec<_> = (0..names.len()).map(|index| field_of.contains(&Some(index))).collect();
        let missing = (0..columns.len()).find(|index| field_of[*index].or(constant_of[*index]).is_none());
        if let Some(index) = missing.filter(|_| !matching.allows_missing || !wanted.contains(&true)) {
            return Err(Error::MissingField { column: columns[index].name.clone(), fields: names.join(", ") });
        }
        // pandas adds its unnamed index to the files that it writes.
        let extra = names.iter().zip(&wanted).find(|(name, wanted)| !**wanted && !name.starts_with("__index_level_"));
        if let Some((name, _)) = extra.filter(|_| !matching.allows_extra) {
            return Err(Error::ExtraField(name.clone()));
        }
        let file = catch_panic(|| ParquetFile::with_fields(blob, footer, &wanted, 0, budget))?;
        let cursors = columns.iter().enumerate().map(|(index, column)| {
            let source = match field_of[index] {
                Some(field) => {
                    Source::of_field(&file, wanted[..field].iter().filter(|wanted| **wanted).count(), column)
                }
                None => Source::Constant(constant_of[index].and_then(|constant| constants[constant].1.clone())),
            };
            Cursor { source, vector: Vector::new(BATCH_BYTES / columns.len()), position: 0 }
        });
        Ok(Self { cursors: cursors.collect(), file, rows: 0 })
    }

    /// Moves to the next batch and returns its rows, which are 0 at the end.
    pub fn advance(&mut self) -> io::Result<usize> {
        catch_panic(|| self.decode().map_err(to_io_error))
    }

    pub fn columns(&self) -> Vec<datums::Column<'_>> {
        self.cursors.iter().map(|cursor| cursor.vector.slice(cursor.position..cursor.position + self.rows)).collect()
    }

    fn decode(&mut self) -> parquet::errors::Result<usize> {
        while self.file.rows_left_in_group == 0 {
            if !self.file.advance()? {
                return Ok(0);
            }
        }
        let limit = BATCH_ROWS.min(self.file.rows_left_in_group as usize);
        let consumed = std::mem::replace(&mut self.rows, limit);
        for cursor in &mut self.cursors {
            cursor.position += consumed;
            if cursor.position == cursor.vector.len() {
                cursor.refill(&mut self.file, limit)?;
            }
            self.rows = self.rows.min(cursor.vector.len() - cursor.position);
        }
        self.file.rows_left_in_group -= self.rows as i64;
        Ok(self.rows)
    }
}

impl Source {
    fn of_field(file: &ParquetFile, field: usize, into: &Column) -> Self {
        let node = &file.fields[field];
        let fallback = Fallback { record: RecordWriter::default(), converter: into.converter.clone() };
        let Some(column) = node.flat_column() else { return Self::Nested { field, fallback } };
        let (physical, logical) = file.column_type(column);
        Self::Flat { column, cast: Cast::new(physical, logical, into.target, &into.converter), fallback }
    }
}

impl Cursor {
    fn refill(&mut self, file: &mut ParquetFile, rows: usize) -> parquet::errors::Result<()> {
        let out = &mut self.vector;
        out.clear();
        self.position = 0;
        while out.len() < rows && !out.is_full() {
            match &mut self.source {
                Source::Flat { column, cast, fallback } => {
                    file.columns[*column].read_datums(rows - out.len(), cast, fallback, out)?
                }
                Source::Nested { field, fallback } => {
                    file.fields[*field].write(&mut file.columns, &mut fallback.record)?;
                    let cell = fallback.convert(&mut out.heap);
                    out.push(cell);
                }
                Source::Constant(text) => {
                    let cell = text.as_ref().map_or(Cell::NULL, |text| out.heap.text(text));
                    (0..rows).for_each(|_| out.push(cell));
                }
            }
        }
        Ok(())
    }
}
