//! Decodes one value of a vector without the others, for lookups.
//!
//! Bit-packed numbers and dictionary codes are addressed directly. Plain strings are found by walking their headers, and
//! differences by adding them up.

use super::decimal::{Decimal, MAX_RENDERED, MAX_SCALE, MIXED_SCALES, POWERS};
use super::decode::{ill_formed, misplaced};
use super::fsst_single::FsstReader;
use super::integers::{self, IntegerScratch};
use super::{alp, alp_rd, digits, frame};
use crate::bytes::Cursor;
use crate::decoded::values::next_value;
use crate::decoded::vector::bitmap_len;
use crate::summaries::zone::is_set;
use crate::types::{Physical, stride};
use crate::{Encoding, EncodingError, Result, Selection, VectorEntry};

const WHAT: &str = "vector";

/// A row of a vector whose value is not NULL.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    pub index: usize,
    /// Rows of the vector.
    pub count: usize,
    /// The NULL bitmap, empty without NULLs.
    pub nulls: &'a [u8],
}

/// Buffers for single values.
#[derive(Debug, Default)]
pub struct ValueDecoder {
    scratch: IntegerScratch,
    number: [u8; MAX_RENDERED],
    digits: [u8; digits::MAX_LEN],
    fsst: FsstReader,
}

impl ValueDecoder {
    /// The value of a row with its header, or `None` for NULL. It need not be aligned.
    ///
    /// `payload` must come from [`read_payload`](crate::read_payload), which verifies it.
    pub fn value<'a>(
        &'a mut self,
        physical: Physical,
        entry: &VectorEntry,
        payload: &'a [u8],
        index: usize,
    ) -> Result<Option<&'a [u8]>> {
        let count = usize::from(entry.rows);
        if index >= count {
            return Err(EncodingError::OutOfRange { what: "row", index: index as u64 });
        }
        if entry.null_count == entry.rows {
            return Ok(None);
        }
        let mut cursor = Cursor::new(payload, WHAT);
        let nulls = cursor.bytes(bitmap_len(count, entry.null_count.into()))?;
        if is_set(nulls, index) {
            return Ok(None);
        }

        let row = Row { index, count, nulls };
        let value = match (entry.encoding, physical) {
            (Encoding::Plain | Encoding::Wide, _) => plain(physical, cursor.rest(), row)?,
            (Encoding::Dictionary, _) => dictionary(physical, cursor, row)?,
            (Encoding::Integers, Physical::Fixed { len: len @ (1 | 2 | 4 | 8) }) => {
                let integer = integers::get(&mut cursor, count, index, &mut self.scratch)?;
                self.word(integer as u64, len)
            }
            (Encoding::Alp, Physical::Fixed { len: 4 }) => {
                let float: f32 = alp::get(&mut cursor, count, index, &mut self.scratch)?;
                self.word(float.to_bits().into(), 4)
            }
            (Encoding::Alp, Physical::Fixed { len: 8 }) => {
                let float: f64 = alp::get(&mut cursor, count, index, &mut self.scratch)?;
                self.word(float.to_bits(), 8)
            }
            (Encoding::AlpRd, Physical::Fixed { len: 8 }) => self.word(alp_rd::get(&mut cursor, count, index)?, 8),
            (Encoding::Decimal, Physical::Varlena { .. }) => self.decimal(cursor, row)?,
            (Encoding::Digits, Physical::Varlena { .. }) => {
                digits::get(cursor, row, &mut self.scratch, &mut self.digits)?
            }
            (Encoding::Fsst | Encoding::SeekableFsst, Physical::Varlena { .. }) => {
                self.fsst.value(cursor, row, entry.encoding == Encoding::SeekableFsst, &mut self.scratch)?
            }
            _ => return Err(misplaced()),
        };
        Ok(Some(value))
    }

    /// The low bytes of a word.
    fn word(&mut self, word: u64, len: u16) -> &[u8] {
        self.number[..8].copy_from_slice(&word.to_le_bytes());
        &self.number[..usize::from(len)]
    }

    fn decimal(&mut self, mut cursor: Cursor<'_>, row: Row<'_>) -> Result<&[u8]> {
        let head = cursor.u8()?;
        let unit = cursor.u8()?;
        let scale = head & !MIXED_SCALES;
        if scale > MAX_SCALE || unit > MAX_SCALE {
            return Err(EncodingError::inconsistent(WHAT, "decimal scale is out of range"));
        }
        let integer = integers::get(&mut cursor, row.count, row.index, &mut self.scratch)?;
        let mut decimal = Decimal { value: integer.wrapping_mul(POWERS[usize::from(unit)] as i64), scale };
        if head & MIXED_SCALES != 0 {
            decimal =
                decimal.with_scale_at_most(integers::get(&mut cursor, row.count, row.index, &mut self.scratch)? as u8);
        }
        let len = decimal.render(&mut self.number);
        Ok(&self.number[..len])
    }
}

fn plain<'a>(physical: Physical, values: &'a [u8], row: Row<'_>) -> Result<&'a [u8]> {
    if let Physical::Fixed { len } = physical {
        let start = row.index * stride(len);
        return values.get(start..start + usize::from(len)).ok_or_else(ill_formed);
    }
    let nulls_before = Selection::from_bytes(row.nulls).and(&Selection::first(row.index)).count();
    nth_value(physical, values, row.index - nulls_before)
}

fn dictionary<'a>(physical: Physical, mut cursor: Cursor<'a>, row: Row<'_>) -> Result<&'a [u8]> {
    let entry_count = cursor.varint()?;
    let code = frame::get(&mut cursor, row.count, row.index)? as u16;
    if u64::from(code) >= entry_count {
        return Err(EncodingError::inconsistent("dictionary", "dictionary code is out of range"));
    }
    let entries = cursor.rest();
    match physical {
        Physical::Fixed { len } => {
            let start = usize::from(code) * usize::from(len);
            entries.get(start..start + usize::from(len)).ok_or_else(ill_formed)
        }
        _ => nth_value(physical, entries, code.into()),
    }
}

/// Walks over values of variable length.
fn nth_value(physical: Physical, values: &[u8], number: usize) -> Result<&[u8]> {
    let mut range = 0..0;
    for _ in 0..=number {
        range = next_value(physical, values, range.end).ok_or_else(ill_formed)?;
    }
    Ok(&values[range])
}
