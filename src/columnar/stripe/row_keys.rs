//! The cached zone map keys of one column, for a group of consecutive row numbers in the row store.

use crate::columnar::store::key::RowNumber;
use orochi_encoding::MAX_VECTOR_ROWS;
use std::cell::Cell;

/// Row numbers in a group. A [`orochi_encoding::Selection`] can hold their indexes.
const GROUP_ROWS: usize = MAX_VECTOR_ROWS;

/// Has a fixed size, so that keys can be added while it is in the cache.
pub struct RowKeys {
    known: [Cell<u64>; GROUP_ROWS / 64],
    keys: [Cell<u64>; GROUP_ROWS],
}

impl Default for RowKeys {
    fn default() -> Self {
        Self { known: [const { Cell::new(0) }; _], keys: [const { Cell::new(0) }; _] }
    }
}

impl RowKeys {
    /// Row numbers are below 2^39, so the number of a group fits.
    #[inline]
    pub fn group(row: RowNumber) -> u32 {
        (row.0 / GROUP_ROWS as u64) as u32
    }

    /// The row's position in its group.
    #[inline]
    pub fn index(row: RowNumber) -> usize {
        (row.0 % GROUP_ROWS as u64) as usize
    }

    #[inline]
    pub fn get(&self, row: RowNumber) -> Option<u64> {
        let index = Self::index(row);
        let is_known = self.known[index / 64].get() >> (index % 64) & 1 == 1;
        is_known.then(|| self.keys[index].get())
    }

    #[inline]
    pub fn set(&self, row: RowNumber, key: u64) {
        let index = Self::index(row);
        self.keys[index].set(key);
        self.known[index / 64].update(|known| known | 1 << (index % 64));
    }
}
