//! Expands the FSST codes of one value.

use super::fsst_decode::{CHECKPOINT_ROWS, WHAT, header_len, put_header};
use super::integers::{self, IntegerScratch};
use super::single::Row;
use super::symbols::{ESCAPE, StoredSymbols, undefined_code};
use crate::bytes::{Cursor, reserve};
use crate::summaries::zone::is_set;
use crate::{EncodingError, Result};

/// Buffers for reading.
#[derive(Debug, Default)]
pub(crate) struct FsstReader {
    lens: Vec<i64>,
    value: Vec<u8>,
}

impl FsstReader {
    /// Walks the codes from the last checkpoint before the row, or from the first row if the vector has none.
    pub fn value(
        &mut self,
        mut cursor: Cursor<'_>,
        row: Row<'_>,
        has_checkpoints: bool,
        scratch: &mut IntegerScratch,
    ) -> Result<&[u8]> {
        let symbols = StoredSymbols::read(&mut cursor)?;
        let mut first_row = 0;
        let mut first_code = 0;
        if has_checkpoints {
            let checkpoint = row.index / CHECKPOINT_ROWS;
            first_row = checkpoint * CHECKPOINT_ROWS;
            first_code = integers::get(&mut cursor, row.count.div_ceil(CHECKPOINT_ROWS), checkpoint, scratch)? as usize;
        }
        let kind = integers::get(&mut cursor, row.count, row.index, scratch)?;
        integers::decode_range(&mut cursor, row.count, first_row..=row.index, &mut self.lens, scratch)?;

        let earlier = (first_row..row.index).filter(|index| !is_set(row.nulls, *index));
        let skipped = earlier.fold(0i64, |sum, index| sum.wrapping_add(self.lens[index]));
        let lengths = symbols.lengths();
        let codes = cursor.rest().get(first_code..).ok_or_else(missing_codes)?;
        let (_, codes) = lengths.split_after(codes, skipped as usize).ok_or_else(missing_codes)?;
        let (codes, _) = lengths.split_after(codes, self.lens[row.index] as usize).ok_or_else(missing_codes)?;
        self.expand(symbols, codes, kind)
    }

    fn expand(&mut self, symbols: StoredSymbols<'_>, codes: &[u8], kind: i64) -> Result<&[u8]> {
        self.value.clear();
        reserve(&mut self.value, 4 + 8 * codes.len())?;
        self.value.resize(4, 0);
        let mut codes = codes.iter();
        while let Some(code) = codes.next() {
            let bytes = if *code == ESCAPE { codes.next().map(std::slice::from_ref) } else { symbols.get(*code) };
            self.value.extend_from_slice(bytes.ok_or_else(undefined_code)?);
        }
        let len = self.value.len() - 4;
        let value = &mut self.value[4 - header_len(kind, len)?..];
        put_header(value, kind, len);
        Ok(value)
    }
}

fn missing_codes() -> EncodingError {
    EncodingError::inconsistent(WHAT, "value lengths do not match the codes")
}
