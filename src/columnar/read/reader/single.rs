//! Fills slots for lookups: value by value, until decoding whole vectors pays off.

use super::RowReader;
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::{Store, slot};
use crate::columnar::stripe::cache;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Datum};
use orochi_encoding::{MAX_VECTOR_ROWS, Position};

/// A vector is decoded after this many consecutive lookups in it.
const MAX_STREAK: usize = 8;
/// The same if values are wide, or if the previous vector had this many lookups.
const LONG_STREAK: usize = MAX_VECTOR_ROWS / 8;
/// A statement caches decoded vectors once it has looked up this many rows per vector of a stripe.
const LOOKUPS_PER_VECTOR: usize = 4;
/// Decoding a vector of uncompressed values of this average size costs as much as reading each of them.
const WIDE_VALUE_BYTES: u64 = 256;

/// The values of one row.
#[derive(Default)]
pub struct SingleRow {
    /// Values that are passed by reference, each at a word boundary.
    words: Vec<u64>,
    /// Their columns and first words.
    starts: Vec<(usize, usize)>,
    /// The vector of the last lookups, and their number.
    streak: (u32, usize),
}

impl RowReader {
    /// Like [`Self::fill`], for a lookup. Values point into the reader until the next row.
    pub fn fill_single(&mut self, store: &Store, at: Position, slot: ColumnarSlot) -> Result<(), OrochiError> {
        if self.prefers_vectors(at) {
            return self.fill(store, at, slot);
        }
        let slot = slot.slot();
        slot::begin_virtual(slot);
        self.prepared = None;
        self.filled = 0;
        self.single.words.clear();
        self.single.starts.clear();
        for column in (0..usize::from(self.stripe.meta.column_count)).filter(|column| self.wants(*column)) {
            self.stripe.prefetch_value(store, column, at);
        }
        let desc = slot.descriptor();
        for (column, attribute) in desc.attributes().iter().enumerate() {
            let datum = match () {
                () if attribute.attisdropped || !self.wants(column) => None,
                () if column >= usize::from(self.stripe.meta.column_count) => desc.missing_value(column),
                () => self.read_single(store, at, column, attribute)?,
            };
            // SAFETY: the column is one of the slot's, and `read_single` has checked the stored type.
            unsafe { slot.set(column, datum) };
        }
        // The buffer may have moved while it grew.
        for (column, start) in &self.single.starts {
            // SAFETY: the column is one of the slot's, and its value is at this word.
            unsafe { slot.set(*column, Some(Datum::from(self.single.words[*start..].as_ptr()))) };
        }
        // SAFETY: the first loop has set every column since `begin_virtual`.
        unsafe { slot::end_virtual(slot) };
        Ok(())
    }

    /// Counts a lookup, and decides whether to decode its vectors.
    fn prefers_vectors(&mut self, at: Position) -> bool {
        // The object store is read by whole vectors.
        if self.stripe.meta.cold.is_some()
            || (self.loaded && (self.vector == Some(at.vector) || self.filled >= LONG_STREAK))
        {
            return true;
        }
        let (vector, count) = self.single.streak;
        let streak = if vector == at.vector { count + 1 } else { 1 };
        self.single.streak = (at.vector, streak);
        let is_hot = self.stripe.count_lookup() > LOOKUPS_PER_VECTOR * self.stripe.footer().vector_count()
            && cache::has_room_for_statement();
        streak > LONG_STREAK || ((is_hot || streak > MAX_STREAK) && !self.wants_wide_values())
    }

    fn wants_wide_values(&self) -> bool {
        let footer = self.stripe.footer();
        footer.columns().iter().enumerate().any(|(column, entry)| {
            let values = u64::from(footer.row_count() - entry.null_count);
            entry.data_len == entry.raw_len && entry.data_len > values * WIDE_VALUE_BYTES && self.wants(column)
        })
    }

    /// The value of a column that a local stripe has, `None` for NULL. It points into the reader until the next value is read.
    pub fn read_single(
        &mut self,
        store: &Store,
        at: Position,
        column: usize,
        attribute: &pg_sys::FormData_pg_attribute,
    ) -> Result<Option<Datum>, OrochiError> {
        self.check_type(store, column, attribute)?;
        self.stripe.with_value(store, column, at, |value| match value {
            None => Ok(None),
            Some(bytes) if attribute.attbyval => Ok(Some(word(bytes))),
            Some(bytes) => self.single.copy(column, bytes).map(Some),
        })?
    }
}

impl SingleRow {
    fn copy(&mut self, column: usize, bytes: &[u8]) -> Result<Datum, OrochiError> {
        let start = self.words.len();
        let len = bytes.len().div_ceil(8);
        self.words.try_reserve(len.max(64)).map_err(|_| OrochiError::OutOfMemory {
            detail: format!("Failed to allocate {} bytes for a value.", bytes.len()),
        })?;
        self.words.resize(start + len, 0);
        bytemuck::cast_slice_mut(&mut self.words[start..])[..bytes.len()].copy_from_slice(bytes);
        self.starts.push((column, start));
        Ok(Datum::from(self.words[start..].as_ptr()))
    }
}

/// PostgreSQL expects short integers to be sign-extended.
fn word(bytes: &[u8]) -> Datum {
    let value = match *bytes {
        [a] => i64::from(a as i8),
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        _ => bytes.first_chunk().map_or(0, |bytes| i64::from_le_bytes(*bytes)),
    };
    Datum::from(value)
}
