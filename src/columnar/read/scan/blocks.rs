//! Scans by virtual block: TID range, bitmap, sample and ANALYZE.

use super::{ScanState, TableScan};
use crate::columnar::read::cold_sample::ColdSample;
use crate::columnar::store::key::{MAX_BLOCKS, ROWS_PER_BLOCK, RowNumber, block_start};
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::store::{metapage, tid};
use crate::columnar::stripe::cold;
use crate::pg::access::sample::Sampler;
use crate::pg::access::tid::Tid;
use crate::pg::access::{heap, table_stats};
use crate::pg::error::OrRaise;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use crate::pg::{Rel, check_for_interrupts, pg_sys};

impl TableScan {
    /// Limits a TID range scan.
    pub fn set_range(&mut self, low: Tid, high: Tid) {
        let state = self.state();
        let (from, to) = (low.parts(), high.parts());
        state.range = Some((lower_bound(from), upper_bound(to)));
        state.sample_block = None;
    }

    /// Next row of a TID range scan.
    pub fn next_in_range(&mut self, forward: bool, slot: ColumnarSlot) -> bool {
        let state = self.state();
        let (Some(store), Some((low, high))) = (&state.store, state.range) else { return false };
        let high = high.min(block_start(state.blocks));
        loop {
            let block = match state.sample_block {
                Some(block) => block,
                None if low >= high => return false,
                None => {
                    let block = if forward { low.block() } else { RowNumber(high.0 - 1).block() };
                    state.block.load(store, block, state.snapshot).or_raise();
                    state.current = if forward { -1 } else { state.block.len() as i64 };
                    state.sample_block = Some(block);
                    block
                }
            };
            let current = if forward { state.current + 1 } else { state.current - 1 };
            if let Ok(index) = usize::try_from(current)
                && let Some(row) = state.block.number(index)
            {
                state.current = current;
                let fits = low <= row && row < high;
                if fits && state.block.fetch(store, index, state.snapshot, slot).or_raise() {
                    return true;
                }
                continue;
            }
            let next = if forward { Some(state.block.skip_empty(block + 1)) } else { block.checked_sub(1) };
            let last = RowNumber(high.0 - 1).block();
            let Some(next) = next.filter(|b| (low.block()..=last).contains(b)) else {
                // Beyond the last row, so that the other direction finds it.
                state.current = current.clamp(-1, state.block.len() as i64);
                return false;
            };
            check_for_interrupts();
            state.block.load(store, next, state.snapshot).or_raise();
            state.current = if forward { -1 } else { state.block.len() as i64 };
            state.sample_block = Some(next);
        }
    }

    /// Loads a block, or only the listed offsets of it, for a bitmap, sample or ANALYZE; false if it has no rows.
    pub fn load_block(&mut self, block: u32, only: Option<&[u16]>) -> bool {
        let is_bitmap_scan = self.base.rs_flags & pg_sys::ScanOptions::SO_TYPE_BITMAPSCAN != 0;
        let state = self.state();
        let Some(store) = &state.store else { return false };
        if block >= MAX_BLOCKS {
            return false;
        }
        if let Some(sample) = &mut state.sparse_sample {
            sample.pick(block);
            return true;
        }
        if is_bitmap_scan {
            note_bitmap_read(store.table(), block, only, state.snapshot);
        }
        match only {
            Some(offsets) => state.block.load_offsets(store, block, offsets, state.snapshot).or_raise(),
            None => state.block.load(store, block, state.snapshot).or_raise(),
        }
        state.index = 0;
        state.sample_block = Some(block);
        state.block.len() > 0
    }

    /// Next row of the loaded block, whatever its offset.
    pub fn next_in_block(&mut self, slot: ColumnarSlot) -> bool {
        let state = self.state();
        let Some(store) = &state.store else { return false };
        while state.index < state.block.len() {
            state.index += 1;
            if state.block.fetch(store, state.index - 1, state.snapshot, slot).or_raise() {
                return true;
            }
        }
        false
    }

    /// The next row for ANALYZE. Adds the live and dead rows that the current block stands for to the counters.
    ///
    /// # Safety
    /// The slot may only be copied, and only until the scan moves on.
    pub unsafe fn next_to_analyze(&mut self, slot: ColumnarSlot, live: &mut f64, dead: &mut f64) -> bool {
        loop {
            let skipped = self.skip_unsampled();
            // SAFETY: the slot is at most copied, before the next call.
            let found = cold::sampling(|| unsafe { self.next_to_sample(slot) });
            let state = self.state();
            match (&state.store, &mut state.sparse_sample) {
                (Some(_), Some(_)) if found => {}
                (Some(store), Some(sample)) => {
                    if let Some(block) = sample.next_block() {
                        check_for_interrupts();
                        state.block.load(store, block, state.snapshot).or_raise();
                        state.index = 0;
                        continue;
                    }
                    *live += sample.rows as f64 / f64::from(sample.reported);
                }
                _ => *live += skipped as f64 + f64::from(found),
            }
            if !found {
                *dead += self.dead_rows();
                slot.slot().clear();
            }
            return found;
        }
    }

    /// Like [`Self::next_in_block`], but defers reading a stripe row.
    ///
    /// # Safety
    /// The slot may only be copied, and only until the scan moves on.
    unsafe fn next_to_sample(&mut self, slot: ColumnarSlot) -> bool {
        let state = self.state();
        let index = state.index;
        if !state.block.is_certain(index) {
            return self.next_in_block(slot);
        }
        state.index += 1;
        // SAFETY: the block stays loaded for as long as the slot may be copied.
        unsafe { slot.defer(std::ptr::from_mut(self).cast(), index, fill_deferred) };
        true
    }

    /// Removes the rows that ANALYZE only counts from a newly loaded block, and returns their number.
    fn skip_unsampled(&mut self) -> usize {
        let state = self.state();
        let Some(store) = state.store.as_ref().filter(|_| state.index == 0) else { return 0 };
        let sample = state.cold_sample.get_or_insert_with(|| ColdSample::new(store, state.snapshot).or_raise());
        if sample.is_everything() { 0 } else { state.block.retain_sample(sample) }
    }

    /// Estimates the loaded block's dead rows whose index entries await VACUUM.
    ///
    /// Rewritten stripes drop dead rows but not their index entries, so the cumulative count is spread over all blocks.
    /// After a crash has reset it, the tombstones since the last VACUUM are counted.
    fn dead_rows(&mut self) -> f64 {
        let state = self.state();
        let Some(store) = &state.store else { return 0.0 };
        let table = store.table();
        let tombstones = |first: u32, end: u32| {
            TombstoneSet::passed(
                store,
                block_start(first),
                RowNumber(block_start(end).0 - 1),
                Horizon::Oldest(table.frozen_xid()),
            )
            .1 as f64
        };
        let share =
            *state.dead_share.get_or_insert_with(|| match (table_stats::dead_rows(table), &state.sparse_sample) {
                (0, Some(sample)) => tombstones(0, state.blocks) / f64::from(sample.reported),
                (dead, Some(sample)) => dead as f64 / f64::from(sample.reported),
                (dead, None) => dead as f64 / f64::from(state.blocks.max(1)),
            });
        state.sample_block.filter(|_| share <= 0.0).map_or(share, |block| tombstones(block, block + 1))
    }

    /// The row at an offset of the loaded block.
    pub fn at_offset(&mut self, offset: u16, slot: ColumnarSlot) -> bool {
        let state = self.state();
        let (Some(store), Some(block)) = (&state.store, state.sample_block) else { return false };
        let Some(row) = RowNumber::from_block_offset(block, offset) else { return false };
        let index = state.block.at_or_after(row);
        state.block.number(index) == Some(row) && state.block.fetch(store, index, state.snapshot, slot).or_raise()
    }

    /// Loads the next block of a TABLESAMPLE scan that may have rows; false at the end.
    pub fn load_sampled_block(&mut self, sampler: Sampler) -> bool {
        let state = self.state();
        let following = state.block.skip_empty(state.sample_block.map_or(0, |block| block + 1));
        while let Some(block) = sampler.next_block(state.blocks, following) {
            check_for_interrupts();
            if state.block.skip_empty(block) == block {
                self.load_block(block, None);
                return true;
            }
        }
        false
    }

    /// The loaded block.
    pub fn loaded_block(&mut self) -> Option<u32> {
        self.state().sample_block
    }

    /// Greatest offset that a row of the loaded block has, 0 if it has no rows.
    pub fn max_offset(&mut self) -> u16 {
        let state = self.state();
        state.block.len().checked_sub(1).and_then(|last| state.block.number(last)).map_or(0, RowNumber::offset)
    }

    /// True if a TID could be that of a row.
    pub fn tid_valid(&mut self, row_tid: Tid) -> bool {
        let state = self.state();
        tid::from_tid(row_tid).is_some_and(|row| row.block() < state.blocks.max(metapage_blocks(state)))
    }
}

fn lower_bound((block, offset): (u32, u16)) -> RowNumber {
    let start = block_start(block.min(MAX_BLOCKS)).0;
    RowNumber(start + u64::from(offset.saturating_sub(1)).min(ROWS_PER_BLOCK))
}

/// The first row number beyond the range.
fn upper_bound((block, offset): (u32, u16)) -> RowNumber {
    let start = block_start(block.min(MAX_BLOCKS)).0;
    RowNumber(start + u64::from(offset).min(ROWS_PER_BLOCK))
}

/// Takes predicate locks on the listed rows, or on the table for a lossy page.
fn note_bitmap_read(table: Rel, block: u32, only: Option<&[u16]>, snapshot: Snap) {
    let Some(offsets) = only else { return heap::note_serializable_read(table, snapshot) };
    if state::is_serializable() {
        for row in offsets.iter().filter_map(|offset| RowNumber::from_block_offset(block, *offset)) {
            heap::note_serializable_row_read(table, tid::to_tid(row), snapshot);
        }
    }
}

fn metapage_blocks(state: &ScanState) -> u32 {
    state.store.as_ref().map_or(0, |store| metapage::next_block(store.table()))
}

/// Reads a row that [`TableScan::next_to_sample`] has deferred.
///
/// # Safety
/// As for [`TableScan::from_raw`].
unsafe fn fill_deferred(desc: pg_sys::TableScanDesc, index: usize, slot: ColumnarSlot) {
    // SAFETY: ANALYZE copies the slot between two calls of its open scan.
    let state = unsafe { TableScan::from_raw(desc) }.state();
    if let Some(store) = &state.store {
        cold::sampling(|| state.block.fetch(store, index, state.snapshot, slot)).or_raise();
    }
}
