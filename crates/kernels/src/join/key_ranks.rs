//! A perfect hash function for moderately sparse integer keys, such as the primary keys that pass a filter: the rank of a key in a bitmap.
//!
//! It needs no key comparison, and probes in key order read memory sequentially (the concise array table of Barber et al.,
//! Memory-Efficient Hash Joins, VLDB 2014).

use super::{KeyFilter, NONE};
use crate::aggregate::OutOfMemory;
use crate::batch::MAX_ROWS;
use orochi_encoding::Selection;
use orochi_simd::kernel;

/// Limits the bitmap and its counts to 24 bytes per row.
const MAX_SPREAD: u64 = 128;

#[derive(Debug)]
pub struct KeyRanks {
    bounds: (i64, i64),
    bits: Vec<u64>,
    /// The number of keys before each word of the bitmap.
    preceding: Vec<u32>,
}

impl KeyRanks {
    /// The bytes needed for this many rows with keys within the bounds; `None` if they are too sparse.
    pub fn memory((low, high): (i64, i64), rows: usize) -> Option<usize> {
        (low <= high && high.abs_diff(low) < rows as u64 * MAX_SPREAD)
            .then(|| (high.abs_diff(low) as usize / 64 + 1) * 12)
    }

    pub fn new(keys: impl Iterator<Item = u64>, bounds @ (low, high): (i64, i64)) -> Result<Self, OutOfMemory> {
        let len = high.abs_diff(low) as usize / 64 + 1;
        let (mut bits, mut preceding) = (Vec::new(), Vec::new());
        bits.try_reserve_exact(len)?;
        preceding.try_reserve_exact(len)?;
        bits.resize(len, 0u64);
        keys.map(|key| key.wrapping_sub(low as u64) as usize)
            .for_each(|offset| bits[offset / 64] |= 1 << (offset % 64));
        preceding.extend(bits.iter().scan(0, |count, word| Some(std::mem::replace(count, *count + word.count_ones()))));
        Ok(Self { bounds, bits, preceding })
    }

    /// The number of smaller keys, or [`NONE`] if the key is absent.
    #[inline(always)]
    pub fn rank(&self, key: u64) -> u32 {
        let offset = key.wrapping_sub(self.bounds.0 as u64) as usize;
        let Some(word) = self.bits.get(offset / 64) else { return NONE };
        let bit = 1u64 << (offset % 64);
        std::hint::select_unpredictable(
            word & bit != 0,
            self.preceding[offset / 64] + (word & (bit - 1)).count_ones(),
            NONE,
        )
    }

    pub fn filter(&self) -> Result<KeyFilter, OutOfMemory> {
        KeyFilter::from_bitmap(self.bits.iter().copied(), self.bounds)
    }
}

kernel! {
    /// Finds the first build row for the key of each row. `heads` is indexed by rank, and is not empty.
    pub fn find_heads(ranks: &KeyRanks, heads: &[u32], keys: &[u64; MAX_ROWS], rows: &Selection, first: &mut [u32; MAX_ROWS]) {
        rows.iter().for_each(|row| {
            let rank = ranks.rank(keys[row]);
            first[row] = std::hint::select_unpredictable(rank == NONE, NONE, heads[(rank as usize).min(heads.len() - 1)]);
        });
    }
}
