//! Sets of row numbers, optimized for dense ranges.

use super::key::RowNumber;
use orochi_encoding::{DeleteBitmap, EncodingError};

/// Numbers that share a bitmap.
const CHUNK: u64 = 1 << 16;

/// A sparse bitmap of row numbers.
#[derive(Default)]
pub struct RowSet(Vec<Option<DeleteBitmap>>);

impl RowSet {
    /// Adds a row.
    #[inline]
    pub fn insert(&mut self, row: RowNumber) -> Result<(), EncodingError> {
        let (chunk, bit) = ((row.0 / CHUNK) as usize, (row.0 % CHUNK) as u32);
        if let Some(Some(known)) = self.0.get_mut(chunk) {
            known.insert(bit)?;
            return Ok(());
        }
        let mut new = DeleteBitmap::new(CHUNK as u32)?;
        new.insert(bit)?;
        if self.0.len() <= chunk {
            let more = chunk + 1 - self.0.len();
            self.0
                .try_reserve(more)
                .map_err(|_| EncodingError::OutOfMemory { bytes: (more * size_of::<DeleteBitmap>()) as u64 })?;
            self.0.resize_with(chunk + 1, || None);
        }
        self.0[chunk] = Some(new);
        Ok(())
    }

    /// Whether a row is in the set.
    #[inline]
    pub fn contains(&self, row: RowNumber) -> bool {
        let chunk = self.0.get((row.0 / CHUNK) as usize).and_then(Option::as_ref);
        chunk.is_some_and(|known| known.contains((row.0 % CHUNK) as u32))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn holds_what_was_added() {
        let mut set = RowSet::default();
        let rows = [0, 1, 65_535, 65_536, 1 << 30, 7, 7];
        rows.iter().for_each(|row| set.insert(RowNumber(*row)).unwrap());
        for row in (0..200_000).chain([(1 << 30) - 1, 1 << 30, (1 << 30) + 1, u64::MAX]) {
            assert_eq!(set.contains(RowNumber(row)), rows.contains(&row), "{row}");
        }
    }
}
