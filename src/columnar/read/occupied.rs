//! The virtual blocks that have rows. Row numbers are never reused, so most blocks of an old table can be empty.

use crate::columnar::store::Store;
use crate::columnar::store::key::{Item, RowNumber, ranges};
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use std::ops::Range;

/// Row numbers are sparse if fewer than one in this many belongs to a row.
pub const SPARSE_RATIO: u64 = 4;

/// Every block with a row that a snapshot sees, and some others. It takes 8 bytes per run of blocks.
#[derive(Default)]
pub struct OccupiedBlocks {
    /// Ascending and disjoint.
    runs: Vec<Range<u32>>,
    pub rows: u64,
}

impl OccupiedBlocks {
    /// Reads the row store, the tombstones, and the row numbers of sparse stripes.
    pub fn read(store: &Store, snapshot: Snap) -> Result<Self, OrochiError> {
        let mut found = Self::default();
        store.for_each_visible(ranges::rows_from(RowNumber(0)), snapshot, |seen| {
            if let Item::Row { row, part: 0 } = seen.item {
                found.rows += 1;
                add_block(&mut found.runs, row.block());
            }
        });
        for described in stripe::list(store, snapshot.for_metadata())? {
            check_for_interrupts();
            found.add_stripe(store, described, snapshot.for_metadata())?;
        }
        coalesce(&mut found.runs);
        Ok(found)
    }

    fn add_stripe(&mut self, store: &Store, described: StripeDescriptor, snapshot: Snap) -> Result<(), OrochiError> {
        let (meta, stripe) = (described.meta, stripe::open_described(store, described)?);
        let dead = TombstoneSet::of_stripe(store, &meta, snapshot);
        let mut rows = u64::from(meta.row_count - meta.deleted_count);
        for row in dead.rows() {
            rows -= u64::from(stripe.find(store, row)?.is_some());
        }
        self.rows += rows;
        if rows * SPARSE_RATIO > meta.last_row - meta.first_row {
            self.runs.push(RowNumber(meta.first_row).block()..RowNumber(meta.last_row).block() + 1);
            return Ok(());
        }
        let mut runs = Vec::new();
        stripe.each_row(store, |row, at| {
            if !dead.contains(row) && !stripe.is_deleted(store, at)? {
                add_block(&mut runs, row.block());
            }
            Ok(())
        })?;
        coalesce(&mut runs);
        self.runs.append(&mut runs);
        Ok(())
    }

    /// The first block from `block` on.
    pub fn next_from(&self, block: u32) -> Option<u32> {
        self.runs.get(self.runs.partition_point(|run| run.end <= block)).map(|run| run.start.max(block))
    }

    pub fn into_runs(self) -> Vec<Range<u32>> {
        self.runs
    }
}

fn add_block(runs: &mut Vec<Range<u32>>, block: u32) {
    match runs.last_mut() {
        Some(last) if (last.start..=last.end).contains(&block) => last.end = last.end.max(block + 1),
        _ => runs.push(block..block + 1),
    }
}

fn coalesce(runs: &mut Vec<Range<u32>>) {
    runs.sort_unstable_by_key(|run| run.start);
    runs.dedup_by(|later, kept| {
        let touches = later.start <= kept.end;
        if touches {
            kept.end = kept.end.max(later.end);
        }
        touches
    });
}
