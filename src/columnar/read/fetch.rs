//! Fetching rows for index scans.

use super::reader::RowReader;
use super::snapshot_stripes::SnapshotStripes;
use super::{by_number, cursor, last_found, lookup, superseded};
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::{Store, tid};
use crate::columnar::write::write_buffer;
use crate::pg::access::heap;
use crate::pg::access::tid::Tid;
use crate::pg::memory::{Context, ContextOwned};
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::transaction::state;
use crate::pg::{Rel, pg_sys, server};
use std::rc::Rc;

/// An index fetch. It extends PostgreSQL's structure.
#[repr(C)]
pub struct ColumnarFetch {
    base: pg_sys::IndexFetchTableData,
    /// The context in which it is allocated.
    memory: Context,
    /// Created at the first lookup, because unique checks begin a fetch for each index entry.
    state: Option<ContextOwned<FetchState>>,
    /// The last row was known to be invisible, but not dead to all.
    was_hidden: bool,
    pub progress: Progress,
}

/// The state of an index scan, for [`crate::columnar::unique_keys`].
#[derive(Default)]
pub struct Progress {
    /// Decided at the first entry, because the index may be altered during the scan.
    pub walk: Option<Walk>,
    /// The row of the last entry is visible.
    pub has_found: bool,
    /// The direction in which the scan was ended early, without advancing the index.
    pub ended: Option<pg_sys::ScanDirection::Type>,
}

/// The order in which entries are visited.
#[derive(Clone, Copy)]
#[repr(u8)]
pub enum Walk {
    AsAsked,
    NewestFirst,
    /// Newest first, until a row is visible.
    ToNewestVisible,
}

#[derive(Default)]
struct FetchState {
    store: Option<Rc<Store<'static>>>,
    stripes: SnapshotStripes,
    dead: DeadCheckBackoff,
    /// The reader of the previous row.
    last: Option<RowReader>,
    has_fetched: bool,
}

/// Exponential backoff for the dead-to-all check, which costs as much as a lookup and usually fails while an old snapshot exists.
#[derive(Default)]
struct DeadCheckBackoff {
    skip: u32,
    skipped: u32,
}

impl DeadCheckBackoff {
    /// Maximum number of rows between two checks.
    const MAX_SKIPPED_ROWS: u32 = 64;

    fn should_check(&mut self) -> bool {
        self.skipped += 1;
        self.skipped > self.skip
    }

    fn record(&mut self, is_dead: bool) {
        self.skipped = 0;
        self.skip = if is_dead { 0 } else { (self.skip * 2).clamp(1, Self::MAX_SKIPPED_ROWS) };
    }
}

impl Drop for FetchState {
    fn drop(&mut self) {
        last_found::forget();
        // Only reached with a store after an ERROR; `end` and `reset` close it otherwise.
        if let Some(store) = self.store.take().and_then(Rc::into_inner) {
            store.abandon();
        }
    }
}

impl ColumnarFetch {
    /// Allocates a fetch in the current memory context.
    pub fn begin(table: Rel) -> *mut Self {
        // A rewritten table's indexes lack the rows that only older snapshots see, so there may be no fetch to detect the rewrite.
        if state::uses_transaction_snapshot()
            && let Some(snapshot) = Snap::active()
            && let Some(store) = Store::open(table)
        {
            cursor::check_rewrite(&store, snapshot);
        }
        let (base, memory) = (pg_sys::IndexFetchTableData { rel: table.raw() }, Context::current());
        memory.alloc(Self { base, memory, state: None, was_hidden: false, progress: Progress::default() })
    }

    /// # Safety
    /// `data` must come from [`Self::begin`] for a table that is still open. The fetch must not have ended, or be borrowed elsewhere.
    #[inline]
    pub unsafe fn from_raw<'a>(data: *mut pg_sys::IndexFetchTableData) -> &'a mut Self {
        // SAFETY: `begin` allocated a `Self`, which starts with PostgreSQL's structure.
        unsafe { &mut *data.cast() }
    }

    #[inline]
    pub fn table(&self) -> Rel<'_> {
        // SAFETY: `from_raw` requires an open table.
        unsafe { Rel::new(self.base.rel) }
    }

    #[inline]
    fn state(&mut self) -> Option<&mut FetchState> {
        // SAFETY: the state belongs to the context that holds the fetch, and is only borrowed through it.
        self.state.and_then(|state| unsafe { state.get() })
    }

    /// Releases the resources that are held between fetches.
    pub fn reset(&mut self) {
        if let Some(state) = self.state() {
            last_found::forget();
            drop(state.store.take());
        }
        self.progress = Progress { ended: self.progress.ended, ..Progress::default() };
    }

    /// # Safety
    /// As for [`Self::from_raw`]. The fetch must not be used afterwards.
    pub unsafe fn end(data: *mut pg_sys::IndexFetchTableData) {
        // SAFETY: this is the last use of the state, and of the chunk that `begin` allocated.
        unsafe {
            let fetch = Self::from_raw(data);
            fetch.reset();
            drop(fetch.state.and_then(|state| state.take()));
            pg_sys::pfree(data.cast());
        }
    }

    /// False if the snapshot does not see the row.
    pub fn fetch(&mut self, row_tid: Tid, snapshot: Snap, slot: ColumnarSlot) -> bool {
        let Some(row) = tid::from_tid(row_tid) else { return false };
        // SAFETY: the table stays open until the fetch ends, and its state with it.
        let table = unsafe { self.table().for_scan() };
        self.was_hidden = superseded::is_past(table, row, snapshot) || write_buffer::hides(table, row, snapshot);
        if self.was_hidden {
            return false;
        }
        if self.state.is_none() {
            self.state = Some(self.memory.own(FetchState::default()));
        }
        let Some(state) = self.state() else { return false };
        write_buffer::flush_for_row(table, row);
        if state.store.is_none() {
            state.store = Store::open(table).map(Rc::new);
        }
        let Some(store) = &state.store else { return false };
        if !std::mem::replace(&mut state.has_fetched, true) {
            cursor::check_rewrite(store, snapshot);
            // Only the planner's get_actual_variable_range() uses this snapshot. It takes the value from the index, and needs no column.
            if snapshot.kind() == Kind::NonVacuumable {
                slot.set_wanted(std::iter::repeat_n(false, table.descriptor().len()).collect());
            }
        }
        heap::note_serializable_row_read(table, row_tid, snapshot);
        let find = || {
            let found = lookup::find_among(store, row, snapshot, &mut state.stripes)?;
            if snapshot.is_plain() {
                last_found::record(store, row, &found);
            }
            Some(found)
        };
        // SAFETY: `find_among` allocates its tuple when it is called.
        unsafe { by_number::fetch_with(store, row, slot, &mut state.last, find) }
    }

    /// Whether no snapshot can see the row that was just fetched. The index then marks its entry as dead.
    pub fn is_dead_to_all(&mut self, row_tid: Tid) -> bool {
        let Some(row) = tid::from_tid(row_tid).filter(|_| !self.was_hidden) else { return false };
        let Some(state) = self.state() else { return false };
        let Some(store) = &state.store else { return false };
        // PostgreSQL ignores the result on a standby.
        if !state.dead.should_check() || server::in_recovery() {
            return false;
        }
        let horizon = Horizon::recent(store.table());
        let is_dead = lookup::dead_to_all_among(store, row, horizon, &mut state.stripes).is_some();
        state.dead.record(is_dead);
        is_dead
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn count_checks(backoff: &mut DeadCheckBackoff, rows: u32, is_dead: bool) -> u32 {
        let mut checks = 0;
        for _ in 0..rows {
            if backoff.should_check() {
                checks += 1;
                backoff.record(is_dead);
            }
        }
        checks
    }

    #[test]
    fn backs_off_only_while_rows_are_live() {
        let mut backoff = DeadCheckBackoff::default();
        assert_eq!(count_checks(&mut backoff, 100, true), 100);
        let few = count_checks(&mut backoff, 10_000, false);
        assert!((100..200).contains(&few), "{few}");
        let after_a_hit = count_checks(&mut backoff, 1000, true);
        assert!(after_a_hit >= 1000 - DeadCheckBackoff::MAX_SKIPPED_ROWS, "{after_a_hit}");
    }
}
