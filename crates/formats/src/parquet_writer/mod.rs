//! Writes Parquet files with the encodings that every reader supports: version 1 pages, plain or with a dictionary.
//!
//! The `parquet` crate serializes the metadata. Its column writers are not used, because they need a reference-counted
//! buffer for each string. Memory holds one compressed row group and the footer.

mod chunk;
mod codec;
mod dictionary;
mod hybrid;
mod schema;
mod statistics;

pub use crate::parquet_casts::{EPOCH_DAYS, EPOCH_MICROS};
pub use codec::Codec;
pub use schema::{FieldType, Scalar};

use chunk::ChunkWriter;
use codec::Compressor;
use parquet::basic::ColumnOrder;
use parquet::file::metadata::{
    ColumnChunkMetaData, FileMetaData, ParquetMetaData, ParquetMetaDataWriter, RowGroupMetaData,
};
use parquet::schema::types::SchemaDescPtr;
use std::io;

/// Lists and structs within each other. A list takes two of the 64 levels that the reader allows.
pub const MAX_DEPTH: usize = 30;
const MAGIC: &[u8] = b"PAR1";
/// All columns start a new page at either limit.
const PAGE_ROWS: usize = 8192;
const PAGE_SET_BYTES: usize = 4 << 20;
/// Bounds the memory of the footer, at about 500 bytes each.
const MAX_CHUNKS: usize = 250_000;

#[derive(Clone, Copy)]
pub struct Settings {
    pub codec: Codec,
    pub row_group_rows: usize,
    /// After compression.
    pub row_group_bytes: usize,
}

/// The position of an entry within a row's lists and structs.
#[derive(Clone, Copy, Default)]
pub struct Levels {
    pub definition: u8,
    pub repetition: u8,
}

/// Each row needs at least one entry in every leaf column. Leaves are numbered depth first.
pub struct Writer<'a> {
    output: &'a mut dyn FnMut(&[u8]),
    offset: usize,
    settings: Settings,
    fields: Vec<(String, FieldType)>,
    schema: SchemaDescPtr,
    compressor: Compressor,
    chunks: Vec<ChunkWriter>,
    /// The offset, rows and chunks of each row group.
    groups: Vec<(usize, usize, Vec<ColumnChunkMetaData>)>,
    page_rows: usize,
    page_bytes: usize,
    group_rows: usize,
}

impl<'a> Writer<'a> {
    pub fn new(
        fields: &[(String, FieldType)],
        settings: Settings,
        output: &'a mut dyn FnMut(&[u8]),
    ) -> io::Result<Self> {
        let (schema, compressor) = (schema::build(fields)?, Compressor::new(settings.codec)?);
        let chunks = schema.columns().iter().cloned().map(ChunkWriter::new).collect();
        output(MAGIC);
        Ok(Self {
            output,
            offset: MAGIC.len(),
            settings,
            fields: fields.to_vec(),
            schema,
            compressor,
            chunks,
            groups: Vec::new(),
            page_rows: 0,
            page_bytes: 0,
            group_rows: 0,
        })
    }

    /// Adds or removes dimensions of a list that has had no elements yet. It contains `leaf`, and is within `outer` lists.
    pub fn renest(&mut self, leaf: usize, outer: u8, change: isize) -> io::Result<()> {
        schema::renest(&mut self.fields, leaf, outer, change);
        self.schema = schema::build(&self.fields)?;
        for (chunk, column) in self.chunks.iter_mut().zip(self.schema.columns()) {
            crate::require(column.path().parts().len() <= 2 * MAX_DEPTH + 1, "the schema is nested too deeply")?;
            chunk.column = column.clone();
        }
        for (_, _, columns) in &mut self.groups {
            for (metadata, chunk) in columns.iter_mut().zip(&self.chunks) {
                *metadata = chunk.relabel(metadata)?;
            }
        }
        Ok(())
    }

    /// A NULL or an empty list.
    #[inline(always)]
    pub fn absent(&mut self, leaf: usize, levels: Levels) {
        self.page_bytes += size_of::<u64>();
        self.chunks[leaf].push_levels(levels);
    }

    /// A boolean, an integer, or the bits of a float.
    #[inline(always)]
    pub fn word(&mut self, leaf: usize, levels: Levels, word: i64) {
        self.absent(leaf, levels);
        self.chunks[leaf].values.words.push(word);
    }

    #[inline(always)]
    pub fn bytes(&mut self, leaf: usize, levels: Levels, bytes: &[u8]) -> io::Result<()> {
        self.absent(leaf, levels);
        self.page_bytes += bytes.len();
        self.chunks[leaf].values.push_bytes(bytes)
    }

    #[inline]
    pub fn end_row(&mut self) -> io::Result<()> {
        self.page_rows += 1;
        self.group_rows += 1;
        let is_full = self.group_rows >= self.settings.row_group_rows;
        if is_full || self.page_rows >= PAGE_ROWS || self.page_bytes >= PAGE_SET_BYTES {
            self.flush(is_full)
        } else {
            Ok(())
        }
    }

    fn flush(&mut self, ends_group: bool) -> io::Result<()> {
        if self.page_rows > 0 {
            self.chunks.iter_mut().try_for_each(|chunk| chunk.end_page(&mut self.compressor))?;
            (self.page_rows, self.page_bytes) = (0, 0);
        }
        let memory: usize = self.chunks.iter().map(ChunkWriter::memory).sum();
        if self.group_rows > 0 && (ends_group || memory >= self.settings.row_group_bytes) {
            self.write_group()
        } else {
            Ok(())
        }
    }

    fn write_group(&mut self) -> io::Result<()> {
        let (start, mut columns) = (self.offset, Vec::with_capacity(self.chunks.len()));
        for chunk in &mut self.chunks {
            let metadata = chunk.finish(self.offset, &mut self.compressor, self.output)?;
            self.offset += metadata.compressed_size() as usize;
            columns.push(metadata);
        }
        self.groups.push((start, std::mem::take(&mut self.group_rows), columns));
        crate::require(
            self.groups.len() * self.chunks.len() <= MAX_CHUNKS,
            "the file has more than 250,000 column chunks. Raise row_group_size and row_group_size_bytes, or write several files",
        )
    }

    /// `created_by` has the form `application version 1.2.3`.
    pub fn finish(mut self, created_by: &str) -> io::Result<()> {
        self.flush(true)?;
        let groups = self.groups.into_iter().map(|(start, rows, columns)| {
            RowGroupMetaData::builder(self.schema.clone())
                .set_num_rows(rows as i64)
                .set_file_offset(start as i64)
                .set_total_byte_size(columns.iter().map(|column| column.uncompressed_size()).sum())
                .set_column_metadata(columns)
                .build()
        });
        let groups = groups.collect::<Result<Vec<_>, _>>()?;
        let rows = groups.iter().map(RowGroupMetaData::num_rows).sum();
        let orders =
            self.schema.columns().iter().map(|column| ColumnOrder::TYPE_DEFINED_ORDER(column.sort_order())).collect();
        let file = FileMetaData::new(1, rows, Some(created_by.into()), None, self.schema, Some(orders));
        let mut footer = Vec::new();
        ParquetMetaDataWriter::new(&mut footer, &ParquetMetaData::new(file, groups)).finish()?;
        (self.output)(&footer);
        Ok(())
    }
}
