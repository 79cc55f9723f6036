//! Parquet files: assembles typed records from the definition and repetition levels of their columns.
//!
//! The crate's own row API is not used, since it truncates INT96 timestamps and rejects intervals.

use super::blob::{Blob, Content};
use super::layout::Unread;
use super::memory::Budget;
use super::parquet_chunk::Chunk;
use super::parquet_footer::Footer;
use super::parquet_pages::CheckedPages;
use super::parquet_values::{self, Column, Logical};
use super::reader::{Output, Progress, Records};
use super::record::{RecordWriter, Tag};
use super::typed::Declared;
use super::{MAX_UNMATCHED_FIELDS, require};
use parquet::basic::{ConvertedType, LogicalType, Repetition};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::schema::types::Type;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

type Columns = [Box<dyn Column>];

/// A field of the schema.
pub struct Node {
    name: String,
    repetition: Repetition,
    /// The definition level at which it is present, and the repetition level at which it repeats.
    levels: (i16, i16),
    /// Its leaves among the columns that are read.
    leaves: Range<usize>,
    shape: Shape,
    children: Vec<Node>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Leaf,
    Struct,
    /// A group of the LIST or MAP encoding that only wraps its child.
    Wrapper,
    MapEntry,
}

impl Node {
    fn new(field: &Type, parent: ConvertedType, levels: (i16, i16), first_leaf: usize) -> Result<Self> {
        let (repetition, annotation) = (field.get_basic_info().repetition(), field.get_basic_info().converted_type());
        let is_repeated = repetition == Repetition::REPEATED;
        let levels = (levels.0 + i16::from(repetition != Repetition::REQUIRED), levels.1 + i16::from(is_repeated));
        let (mut children, mut end) = (Vec::new(), first_leaf + usize::from(field.is_primitive()));
        for child in if field.is_group() { field.get_fields() } else { &[] } {
            let child = Self::new(child, annotation, levels, end)?;
            end = child.leaves.end;
            children.push(child);
        }
        let name = field.name().to_owned();
        if let Some(LogicalType::Variant(_)) = field.get_basic_info().logical_type_ref() {
            return Err(ParquetError::General(format!(
                "field \"{name}\" has the unsupported type VARIANT. Write it as JSON"
            )));
        }
        let is_map = |annotation| matches!(annotation, ConvertedType::MAP | ConvertedType::MAP_KEY_VALUE);
        // In the legacy two-level encoding of lists, the repeated group is the element itself.
        let is_legacy_element = name == "array" || name.ends_with("_tuple");
        let shape = match children.len() {
            0 if field.is_primitive() => Shape::Leaf,
            0 => return Err(ParquetError::General(format!("group \"{name}\" has no fields"))),
            2 if is_repeated && is_map(parent) => Shape::MapEntry,
            1 if annotation == ConvertedType::LIST || is_map(annotation) => Shape::Wrapper,
            1 if is_repeated && parent == ConvertedType::LIST && !is_legacy_element => Shape::Wrapper,
            _ => Shape::Struct,
        };
        Ok(Self { name, repetition, levels, leaves: first_leaf..end, shape, children })
    }

    /// Its index among the columns that are read, unless it is nested.
    pub fn flat_column(&self) -> Option<usize> {
        (self.shape == Shape::Leaf && self.repetition != Repetition::REPEATED).then_some(self.leaves.start)
    }

    pub fn declared(&self, file: &ParquetFile) -> Declared {
        let value = match self.shape {
            Shape::Leaf => {
                let (physical, logical) = file.column_type(self.leaves.start);
                logical.declared(physical)
            }
            Shape::Struct => declared_struct(&self.children, file),
            Shape::Wrapper => self.children[0].declared(file),
            Shape::MapEntry => return Declared::Map(Box::new(self.children[1].declared(file))),
        };
        if self.repetition == Repetition::REPEATED { Declared::List(Box::new(value)) } else { value }
    }

    pub fn write(&self, columns: &mut Columns, out: &mut RecordWriter) -> Result<()> {
        let mut is_present = columns[self.leaves.start].definition_level()? >= self.levels.0;
        if !is_present {
            columns[self.leaves.clone()].iter_mut().try_for_each(|column| column.skip_null())?;
        }
        if self.repetition == Repetition::REPEATED {
            let open = out.open(if self.shape == Shape::MapEntry { Tag::Object } else { Tag::List });
            while is_present {
                self.write_value(columns, out)?;
                is_present = columns[self.leaves.start].repetition_level() >= self.levels.1;
            }
            out.close(open);
        } else if is_present {
            self.write_value(columns, out)?;
        } else {
            out.null();
        }
        Ok(())
    }

    fn write_value(&self, columns: &mut Columns, out: &mut RecordWriter) -> Result<()> {
        match self.shape {
            Shape::Leaf => columns[self.leaves.start].write(out),
            Shape::Struct => write_struct(&self.children, columns, out),
            Shape::Wrapper => self.children[0].write(columns, out),
            Shape::MapEntry => {
                let mut key = RecordWriter::default();
                self.children[0].write(columns, &mut key)?;
                out.name_from(&key);
                self.children[1].write(columns, out)
            }
        }
    }
}

fn declared_struct(fields: &[Node], file: &ParquetFile) -> Declared {
    Declared::Struct(fields.iter().map(|field| (field.name.clone(), field.declared(file))).collect())
}

fn write_struct(fields: &[Node], columns: &mut Columns, out: &mut RecordWriter) -> Result<()> {
    let open = out.open(Tag::Object);
    for field in fields {
        out.string(&field.name);
        field.write(columns, out)?;
    }
    out.close(open);
    Ok(())
}

pub struct ParquetFile {
    blob: Arc<dyn Blob>,
    budget: Budget,
    footer: Footer,
    pub fields: Vec<Node>,
    unread: Unread,
    /// The file's index and the type of each column that is read.
    projection: Vec<(usize, Logical)>,
    pub columns: Vec<Box<dyn Column>>,
    next_group: usize,
    pub rows_left_in_group: i64,
    rows_to_skip: i64,
}

impl ParquetFile {
    /// Reads only the top-level fields for which `is_wanted` holds.
    pub fn open(
        content: &Content,
        is_wanted: impl Fn(&str) -> bool,
        first_row: i64,
        budget: Budget,
    ) -> io::Result<Self> {
        let footer = Footer::read(&*content.blob, &budget)?;
        let wanted: Vec<_> = footer.field_names().map(is_wanted).collect();
        if !wanted.contains(&true) && footer.rows != 0 {
            return Err(io::Error::other("the target has no column for any field of the Parquet schema"));
        }
        Self::with_fields(Arc::clone(&content.blob), footer, &wanted, first_row, budget)
    }

    /// `wanted` has a flag for each top-level field.
    pub fn with_fields(
        blob: Arc<dyn Blob>,
        footer: Footer,
        wanted: &[bool],
        first_row: i64,
        budget: Budget,
    ) -> io::Result<Self> {
        let schema = footer.metadata.file_metadata().schema_descr();
        let types = Logical::of_columns(footer.metadata.file_metadata(), &budget)?;
        let mut unread = Unread::new();
        for (leaf, logical) in types.iter().enumerate() {
            let (root, column) = (schema.get_column_root_idx(leaf), schema.column(leaf));
            let is_first_leaf = leaf == 0 || schema.get_column_root_idx(leaf - 1) != root;
            if is_first_leaf && !wanted[root] && unread.len() <= MAX_UNMATCHED_FIELDS {
                let field = schema.get_column_root(leaf);
                let is_flat = field.is_primitive() && column.max_rep_level() == 0;
                let column_type = if is_flat { logical.column_type(column.physical_type()) } else { Some("jsonb") };
                unread.push((field.name().into(), column_type));
            }
        }
        let projection: Vec<_> =
            types.into_iter().enumerate().filter(|(leaf, _)| wanted[schema.get_column_root_idx(*leaf)]).collect();
        let mut fields: Vec<Node> = Vec::new();
        for (field, _) in schema.root_schema().get_fields().iter().zip(wanted).filter(|(_, wanted)| **wanted) {
            fields.push(Node::new(
                field,
                ConvertedType::NONE,
                (0, 0),
                fields.last().map_or(0, |last| last.leaves.end),
            )?);
        }
        let rows_to_skip = first_row.max(0);
        let mut end_row = 0_i64;
        for group in footer.metadata.row_groups() {
            end_row = end_row.saturating_add(group.num_rows());
            if end_row > rows_to_skip {
                blob.will_read(&Vec::from_iter(
                    projection.iter().filter_map(|(leaf, _)| extent(group.columns().get(*leaf)?)),
                ));
            }
        }
        Ok(Self {
            blob,
            budget,
            footer,
            fields,
            unread,
            projection,
            columns: Vec::new(),
            next_group: 0,
            rows_left_in_group: 0,
            rows_to_skip,
        })
    }

    pub fn column_type(&self, column: usize) -> (parquet::basic::Type, Logical) {
        let (leaf, logical) = self.projection[column];
        (self.footer.metadata.file_metadata().schema_descr().column(leaf).physical_type(), logical)
    }

    /// Moves to the next row group, which may be empty. False at the end of the file.
    pub fn advance(&mut self) -> Result<bool> {
        for mut column in self.columns.drain(..) {
            require(column.is_exhausted()?, "Parquet row group has more rows than it declares")?;
        }
        let Some(group) = self.footer.metadata.row_groups().get(self.next_group) else { return Ok(false) };
        let rows = group.num_rows();
        let skipped = self.rows_to_skip.min(rows);
        self.next_group += 1;
        self.rows_to_skip -= skipped;
        self.rows_left_in_group = rows - skipped;
        // A group that ends at the checkpoint is opened, since the check above may be what stopped there.
        for (leaf, logical) in self.projection.iter().filter(|_| rows > 0 && self.rows_to_skip == 0) {
            let metadata = group.column(*leaf);
            let chunk = Chunk::open(Arc::clone(&self.blob), metadata, rows as usize, &self.budget)?;
            let mut column = parquet_values::open(CheckedPages::new(chunk, metadata, &self.budget)?, *logical);
            column.skip_rows(skipped as usize)?;
            self.columns.push(column);
        }
        Ok(true)
    }
}

/// `None` if the metadata is corrupt.
fn extent(chunk: &ColumnChunkMetaData) -> Option<Range<u64>> {
    let start = u64::try_from(chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset())).ok()?;
    Some(start..start + u64::try_from(chunk.compressed_size()).ok()?)
}

impl Records for ParquetFile {
    fn read(&mut self, out: &mut Output) -> io::Result<Progress> {
        while !out.is_full() {
            if self.rows_left_in_group > 0 {
                self.rows_left_in_group -= 1;
                write_struct(&self.fields, &mut self.columns, &mut out.record).map_err(to_io_error)?;
                out.emit();
            } else if !self.advance().map_err(to_io_error)? {
                return Ok(Progress::Finished);
            }
        }
        Ok(Progress::More)
    }

    fn count(&self) -> Option<i64> {
        Some(self.footer.rows)
    }

    fn schema(&self) -> Option<Rc<Declared>> {
        Some(Rc::new(declared_struct(&self.fields, self)))
    }

    fn unread(&self) -> Unread {
        self.unread.clone()
    }
}

/// Preserves the kind of an error that has passed through the crate, since it decides whether the file is retried.
pub fn to_io_error(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(cause) => cause.downcast().map_or_else(io::Error::other, |cause| *cause),
        error => error.into(),
    }
}
