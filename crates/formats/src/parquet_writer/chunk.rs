//! Collects the pages of one column in a row group.

use super::codec::Compressor;
use super::dictionary::{Dictionary, Values};
use super::statistics::Bounds;
use super::{Levels, hybrid};
use crate::memory::try_reserve;
use crate::parquet_chunk::MAX_PAGE_BYTES;
use crate::require;
use bytes::Bytes;
use parquet::basic::{Encoding, Type};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;
use std::io;

const MAX_HEADER_BYTES: usize = 64;

pub struct ChunkWriter {
    /// The open page.
    pub values: Values,
    definitions: Vec<u8>,
    repetitions: Vec<u8>,
    is_repeated: bool,
    /// Until it has a value, the nesting of its lists may change, and with it the width of its levels.
    is_provisional: bool,
    pub column: ColumnDescPtr,
    closed: Closed,
}

/// The finished pages.
#[derive(Default)]
struct Closed {
    pages: Vec<Vec<u8>>,
    dictionary: Dictionary,
    bounds: Bounds,
    entries: usize,
    compressed_bytes: usize,
    uncompressed_bytes: usize,
}

impl ChunkWriter {
    pub fn new(column: ColumnDescPtr) -> Self {
        let (values, definitions, repetitions, closed) = Default::default();
        let is_repeated = column.max_rep_level() > 0;
        Self { values, definitions, repetitions, is_repeated, is_provisional: is_repeated, column, closed }
    }

    #[inline(always)]
    pub fn push_levels(&mut self, levels: Levels) {
        self.definitions.push(levels.definition);
        if self.is_repeated {
            self.repetitions.push(levels.repetition);
        }
    }

    pub fn memory(&self) -> usize {
        self.closed.compressed_bytes + self.closed.dictionary.entries.memory()
    }

    pub fn end_page(&mut self, compressor: &mut Compressor) -> io::Result<()> {
        let Self { values, column, closed, .. } = self;
        let (entries, mut body) = (self.definitions.len(), Vec::new());
        self.is_provisional &= values.len() == 0;
        write_levels(&mut self.repetitions, column.max_rep_level(), self.is_provisional, &mut body);
        write_levels(&mut self.definitions, column.max_def_level(), self.is_provisional, &mut body);
        let encoding = if column.physical_type() != Type::BOOLEAN
            && let Some(indexes) = closed.dictionary.encode(values)
        {
            let bits = hybrid::bit_width(closed.dictionary.entries.len() - 1);
            body.push(bits as u8);
            hybrid::encode(&indexes, bits, &mut body);
            Encoding::RLE_DICTIONARY
        } else {
            closed.bounds.add(values, column);
            values.write_plain(column.physical_type(), &mut body)?;
            Encoding::PLAIN
        };
        closed.entries += entries;
        closed.bounds.nulls += (entries - values.len()) as u64;
        values.clear();
        let page = closed.serialize(body, compressor, |buf| Page::DataPage {
            buf,
            num_values: entries as u32,
            encoding,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        })?;
        closed.pages.push(page);
        Ok(())
    }

    /// The metadata of an earlier chunk, with the column's final nesting.
    pub fn relabel(&self, chunk: &ColumnChunkMetaData) -> io::Result<ColumnChunkMetaData> {
        let builder = ColumnChunkMetaData::builder(self.column.clone())
            .set_compression(chunk.compression())
            .set_encodings(chunk.encodings().collect())
            .set_num_values(chunk.num_values())
            .set_dictionary_page_offset(chunk.dictionary_page_offset())
            .set_data_page_offset(chunk.data_page_offset())
            .set_total_compressed_size(chunk.compressed_size())
            .set_total_uncompressed_size(chunk.uncompressed_size());
        Ok(match chunk.statistics() {
            Some(statistics) => builder.set_statistics(statistics.clone()).build()?,
            None => builder.build()?,
        })
    }

    /// Writes the finished pages at `offset` of the file, and starts the next chunk.
    pub fn finish(
        &mut self,
        offset: usize,
        compressor: &mut Compressor,
        output: &mut dyn FnMut(&[u8]),
    ) -> io::Result<ColumnChunkMetaData> {
        let mut closed = std::mem::take(&mut self.closed);
        let (entries, physical) = (std::mem::take(&mut closed.dictionary.entries), self.column.physical_type());
        let (mut dictionary, mut encodings) = (Vec::new(), vec![Encoding::PLAIN, Encoding::RLE]);
        if let num_values @ 1.. = entries.len() as u32 {
            closed.bounds.add(&entries, &self.column);
            entries.write_plain(physical, &mut dictionary)?;
            let page = |buf| Page::DictionaryPage { buf, num_values, encoding: Encoding::PLAIN, is_sorted: false };
            dictionary = closed.serialize(dictionary, compressor, page)?;
            encodings.push(Encoding::RLE_DICTIONARY);
            output(&dictionary);
        }
        closed.pages.iter().for_each(|page| output(page));
        Ok(ColumnChunkMetaData::builder(self.column.clone())
            .set_compression(compressor.compression())
            .set_encodings(encodings)
            .set_num_values(closed.entries as i64)
            .set_dictionary_page_offset((!dictionary.is_empty()).then_some(offset as i64))
            .set_data_page_offset((offset + dictionary.len()) as i64)
            .set_total_compressed_size(closed.compressed_bytes as i64)
            .set_total_uncompressed_size(closed.uncompressed_bytes as i64)
            .set_statistics(closed.bounds.finish(physical))
            .build()?)
    }
}

impl Closed {
    /// Compresses a page, adds its header, and counts its size.
    fn serialize(
        &mut self,
        body: Vec<u8>,
        compressor: &mut Compressor,
        page: impl FnOnce(Bytes) -> Page,
    ) -> io::Result<Vec<u8>> {
        let (size, mut stored) = (body.len(), Vec::new());
        require(size <= MAX_PAGE_BYTES, "a value does not fit into a Parquet page of 256 MB")?;
        let compressed = compressor.compress(body)?;
        try_reserve(&mut stored, MAX_HEADER_BYTES + compressed.len())?;
        let mut sink = TrackedWrite::new(stored);
        let written =
            SerializedPageWriter::new(&mut sink).write_page(CompressedPage::new(page(compressed.into()), size))?;
        self.compressed_bytes += written.compressed_size;
        self.uncompressed_bytes += written.uncompressed_size;
        Ok(sink.into_inner()?)
    }
}

fn write_levels(levels: &mut Vec<u8>, max_level: i16, is_provisional: bool, out: &mut Vec<u8>) {
    if max_level > 0 {
        let mut encoded = Vec::new();
        if is_provisional {
            hybrid::encode_runs(levels, &mut encoded);
        } else {
            hybrid::encode(levels, hybrid::bit_width(max_level as usize), &mut encoded);
        }
        out.extend((encoded.len() as u32).to_le_bytes());
        out.extend(encoded);
        levels.clear();
    }
}
