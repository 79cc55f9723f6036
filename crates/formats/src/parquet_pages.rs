//! Prepares the pages of a column chunk for the `parquet` crate's decoders.
//!
//! - Empty pages are dropped, since the crate takes one for the end of the chunk.
//! - The memory for decoding is reserved. A few bytes can declare millions of values, all in one row.
//! - DuckDB delta-encodes INT32 with 64-bit arithmetic, which the crate rejects for large values.

use super::memory::{Budget, Reservation};
use super::parquet_chunk::Chunk;
use super::parquet_encodings::{CORRUPT, decode_deltas, scan_levels, take};
use super::require;
use parquet::basic::{Encoding, Type};
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::data_type::{ByteArray, Int96};
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::schema::types::ColumnDescPtr;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub struct CheckedPages {
    pub column: ColumnDescPtr,
    /// Rows of the current page that can be decoded in batches without further memory. The consumer counts it down.
    pub batchable_rows: Arc<AtomicUsize>,
    chunk: Chunk,
    budget: Budget,
    /// Of those that the footer declares.
    values_left: i64,
    /// Values in the last row so far, which the next page may continue, and in the longest row.
    open_row: usize,
    longest_row: usize,
    /// The most and the total bytes of values that are copied instead of referring to their page.
    longest_copy: usize,
    all_copies: usize,
    dictionary: Reservation,
    string_lengths: Reservation,
    row: Reservation,
}

impl CheckedPages {
    pub fn new(chunk: Chunk, metadata: &ColumnChunkMetaData, budget: &Budget) -> io::Result<Self> {
        Ok(Self {
            column: metadata.column_descr_ptr(),
            batchable_rows: Arc::default(),
            chunk,
            budget: budget.clone(),
            values_left: metadata.num_values(),
            open_row: 0,
            longest_row: 1,
            longest_copy: 0,
            all_copies: 0,
            dictionary: budget.reserve(0)?,
            string_lengths: budget.reserve(0)?,
            row: budget.reserve(0)?,
        })
    }

    fn is_repeated(&self) -> bool {
        self.column.max_rep_level() > 0
    }

    fn value_size(&self) -> usize {
        match self.column.physical_type() {
            Type::BOOLEAN => 1,
            Type::INT32 | Type::FLOAT => 4,
            Type::INT64 | Type::DOUBLE => 8,
            Type::INT96 => size_of::<Int96>(),
            Type::BYTE_ARRAY | Type::FIXED_LEN_BYTE_ARRAY => size_of::<ByteArray>(),
        }
    }

    fn prepare(&mut self, page: &mut Page) -> io::Result<()> {
        let count = page.num_values() as usize;
        if page.is_dictionary_page() {
            return self.dictionary.grow_to(count * self.value_size());
        }
        self.values_left = self.values_left.saturating_sub(count as i64);
        if self.is_repeated() {
            self.measure_rows(page)?;
        }
        match (page.encoding(), self.column.physical_type()) {
            (Encoding::DELTA_LENGTH_BYTE_ARRAY, _) => drop(self.measure_strings(page, 1)?),
            (Encoding::DELTA_BYTE_ARRAY, _) => {
                let (longest, total) = self.measure_strings(page, 2)?;
                self.add_copies(longest, total);
            }
            (Encoding::BYTE_STREAM_SPLIT, Type::FIXED_LEN_BYTE_ARRAY) => {
                self.add_copies(self.column.type_length() as usize, page.buffer().len());
            }
            (Encoding::DELTA_BINARY_PACKED, Type::INT32) => self.convert_to_plain(page)?,
            _ => {}
        }
        self.batchable_rows.store(if self.is_repeated() || self.longest_copy > 0 { 0 } else { count }, Relaxed);
        let copies = self.longest_row.saturating_mul(self.longest_copy).min(self.all_copies);
        let entries = self.longest_row * (self.value_size() + 2 * size_of::<i16>());
        // Vectors grow by doubling, and the decoder retains the previous value.
        self.row.grow_to(entries.saturating_add(copies).saturating_mul(2))
    }

    fn measure_rows(&mut self, page: &Page) -> io::Result<()> {
        let (levels, max_level) = (self.split(page)?.0, self.column.max_rep_level());
        let mut add_run = |starts_row, length| {
            self.open_row = if starts_row { 1 } else { self.open_row + length };
            self.longest_row = self.longest_row.max(self.open_row);
        };
        match page {
            Page::DataPage { rep_level_encoding: Encoding::RLE, .. } | Page::DataPageV2 { .. } => {
                scan_levels(levels, max_level, page.num_values(), add_run)?;
            }
            // With the obsolete BIT_PACKED encoding, assumes a single row.
            _ => add_run(false, page.num_values() as usize),
        }
        Ok(())
    }

    /// Bounds the longest string and their total size, from the lengths of their parts: prefix and suffix, or just one.
    fn measure_strings(&mut self, page: &Page, parts: usize) -> io::Result<(usize, usize)> {
        self.string_lengths.grow_to(parts * size_of::<i32>() * page.num_values() as usize)?;
        let (mut values, mut longest, mut total) = (self.split(page)?.1, 0, 0);
        for _ in 0..parts {
            let mut longest_part = 0;
            decode_deltas(&mut values, page.num_values(), |length| {
                longest_part = usize::max(longest_part, length as u32 as usize);
                total += length as u32 as usize;
            })?;
            require(longest_part <= page.buffer().len(), CORRUPT)?;
            longest += longest_part;
        }
        Ok((longest, total))
    }

    fn add_copies(&mut self, longest: usize, total: usize) {
        self.longest_copy = self.longest_copy.max(longest);
        self.all_copies = self.all_copies.saturating_add(total);
    }

    fn convert_to_plain(&self, page: &mut Page) -> io::Result<()> {
        let mut values = self.split(page)?.1;
        let levels = &page.buffer()[..page.buffer().len() - values.len()];
        let size = levels.len() + size_of::<i32>() * page.num_values() as usize;
        self.budget.check(size)?;
        let mut plain = Vec::with_capacity(size);
        plain.extend_from_slice(levels);
        decode_deltas(&mut values, page.num_values(), |value| plain.extend((value as i32).to_le_bytes()))?;
        if let Page::DataPage { buf, encoding, .. } | Page::DataPageV2 { buf, encoding, .. } = page {
            (*buf, *encoding) = (self.budget.track(plain.into_boxed_slice().into())?, Encoding::PLAIN);
        }
        Ok(())
    }

    /// The repetition levels and the values, between which are the definition levels.
    fn split<'a>(&self, page: &'a Page) -> io::Result<(&'a [u8], &'a [u8])> {
        let mut input = &page.buffer()[..];
        let [repetitions, _] = match *page {
            Page::DataPage { num_values, rep_level_encoding, def_level_encoding, .. } => [
                take_levels(&mut input, self.column.max_rep_level(), rep_level_encoding, num_values)?,
                take_levels(&mut input, self.column.max_def_level(), def_level_encoding, num_values)?,
            ],
            Page::DataPageV2 { rep_levels_byte_len, def_levels_byte_len, .. } => {
                [take(&mut input, rep_levels_byte_len.into())?, take(&mut input, def_levels_byte_len.into())?]
            }
            Page::DictionaryPage { .. } => Default::default(),
        };
        Ok((repetitions, input))
    }
}

/// The levels of a version 1 page.
fn take_levels<'a>(input: &mut &'a [u8], max_level: i16, encoding: Encoding, count: u32) -> io::Result<&'a [u8]> {
    if max_level == 0 || encoding != Encoding::RLE {
        return take(input, (u64::from(count) * u64::from(i16::BITS - max_level.leading_zeros())).div_ceil(8));
    }
    let mut length = [0; 4];
    require(input.read_exact(&mut length).is_ok(), CORRUPT)?;
    take(input, u32::from_le_bytes(length).into())
}

impl Iterator for CheckedPages {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for CheckedPages {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        while let Some(mut page) = self.chunk.next_page()? {
            if page.is_dictionary_page() || page.num_values() > 0 {
                self.prepare(&mut page)?;
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        while let Some(page) = self.chunk.pages.peek_next_page()? {
            if page.is_dict || page.num_levels != Some(0) {
                // With a row count, the crate assumes that no row spans pages, which some writers do not ensure.
                return Ok(Some(PageMetadata { num_rows: None, ..page }));
            }
            self.skip_next_page()?;
        }
        // Counting rows would miss a lost page that only continues the last one. The crate peeks after every page of a
        // repeated column, and skips none.
        require(!self.is_repeated() || self.values_left <= 0, "Parquet column has fewer values than it declares")?;
        Ok(None)
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.chunk.pages.skip_next_page()
    }
}
