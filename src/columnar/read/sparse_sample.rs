//! The blocks that ANALYZE samples in a table whose row numbers are sparse.
//!
//! PostgreSQL picks uniformly among the blocks that the table reports, and would find almost all of them empty. Each pick therefore
//! stands for the same relative position among the occupied blocks, and for an equal share of the exact row count.

use super::occupied::{OccupiedBlocks, SPARSE_RATIO};
use crate::columnar::store::key::ROWS_PER_BLOCK;
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe;
use crate::pg::commands::progress;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use std::iter::Flatten;
use std::ops::Range;

/// A table with fewer blocks is sampled well enough as it is.
const MIN_BLOCKS: u32 = 1024;

/// The most blocks that the rows could fill without gaps, if the table is sparse.
pub fn compact_blocks(store: &Store) -> Result<Option<u32>, OrochiError> {
    let blocks = metapage::next_block(store.table());
    if blocks < MIN_BLOCKS {
        return Ok(None);
    }
    let needed = stripe::max_rows(&stripe::list(store, Snap::latest())?, store.relation().physical_blocks())
        .div_ceil(ROWS_PER_BLOCK);
    Ok((needed * SPARSE_RATIO < u64::from(blocks)).then_some(needed.max(1) as u32))
}

pub struct SparseSample {
    /// The number of blocks among which PostgreSQL picks.
    pub reported: u32,
    /// The number of occupied blocks.
    occupied: u64,
    pub rows: u64,
    /// The occupied blocks from number `consumed` on.
    remaining: Flatten<std::vec::IntoIter<Range<u32>>>,
    consumed: u64,
    /// The numbers of the occupied blocks that the current pick stands for.
    picked: Range<u64>,
}

impl SparseSample {
    /// `None` unless the table is sparse.
    pub fn new(store: &Store) -> Result<Option<Self>, OrochiError> {
        let Some(compact) = compact_blocks(store)? else { return Ok(None) };
        let reported = if progress::is_sampling_children() { compact } else { metapage::next_block(store.table()) };
        let found = OccupiedBlocks::read(store, LatestMvcc::take().snap())?;
        let (rows, runs) = (found.rows, found.into_runs());
        let occupied = runs.iter().map(|run| run.len() as u64).sum();
        Ok(Some(Self { reported, occupied, rows, remaining: runs.into_iter().flatten(), consumed: 0, picked: 0..0 }))
    }

    /// Picks must ascend. No occupied block is returned twice.
    pub fn pick(&mut self, block: u32) {
        let position = |block: u32| u64::from(block) * self.occupied / u64::from(self.reported);
        self.picked = position(block).max(self.consumed)..position(block + 1).max(position(block) + 1);
    }

    /// The next block to read for the current pick.
    pub fn next_block(&mut self) -> Option<u32> {
        let number = self.picked.next()?;
        let skipped = number - std::mem::replace(&mut self.consumed, number + 1);
        self.remaining.nth(skipped as usize)
    }
}
