//! Fetching rows for index scans.

use super::by_number::Rows;
use super::reader::RowReader;
use super::snapshot_stripes::SnapshotStripes;
use super::{by_number, cursor, last_found, lookup, superseded};
use crate::columnar::store::{Store, slot, tid};
use crate::columnar::write::write_buffer;
use crate::pg::access::heap;
use crate::pg::memory::ContextOwned;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{Rel, pg_sys};
use std::rc::Rc;

/// A scan that fetches more rows leaves alone what sessions share: it would drive out what they need.
const MAX_SHARED_CACHE_ROWS: usize = 32;

/// A fetch: core's part, then ours.
#[repr(C)]
pub struct ColumnarFetch {
    base: pg_sys::IndexFetchTableData,
    /// Where it lives.
    memory: pg_sys::MemoryContext,
    /// Once a row has had to be looked for. Unique checks begin a fetch for each entry that they meet.
    state: Option<ContextOwned<FetchState>>,
    /// The last row was known to be hidden, and to be seen by others.
    was_hidden: bool,
    progress: Progress,
}

/// How far the scan of an index has come.
#[derive(Default)]
pub struct Progress {
    /// Decided at the first entry, for the index may be changed meanwhile.
    pub walk: Option<Walk>,
    /// The row of the last entry is visible.
    pub has_found: bool,
    /// It has been told that there are no more entries in this direction, without the index being asked.
    pub ended: Option<pg_sys::ScanDirection::Type>,
}

/// Which entries it meets.
#[derive(Clone, Copy)]
#[repr(u8)]
pub enum Walk {
    AsAsked,
    NewestFirst,
    /// The same until a row is visible.
    ToNewestVisible,
}

/// Where a fetch notes that.
///
/// # Safety
/// `fetch` must come from [`begin`].
pub unsafe fn progress(fetch: *mut pg_sys::IndexFetchTableData) -> *mut Progress {
    // SAFETY: the caller's promise.
    unsafe { &raw mut (*fetch.cast::<ColumnarFetch>()).progress }
}

impl ColumnarFetch {
    /// # Safety
    /// No other reference to the state may be in use.
    unsafe fn state<'a>(&self) -> Option<&'a mut FetchState> {
        // SAFETY: the caller's promise; its context is that of the fetch.
        self.state.and_then(|state| unsafe { state.get() })
    }
}

#[derive(Default)]
struct FetchState {
    store: Option<Rc<Store>>,
    stripes: SnapshotStripes,
    dead: DeadCheckBackoff,
    /// What has read the last row.
    last: Option<RowReader>,
    fetched: usize,
}

/// Whether to ask if a row is dead to all. That costs as much as looking a row up, and while an old snapshot lives the answer is no for
/// most: after each no twice as many rows are not asked about, after a yes all are.
#[derive(Default)]
struct DeadCheckBackoff {
    skip: u32,
    skipped: u32,
}

impl DeadCheckBackoff {
    /// Rows that are not asked about between two that are, at most.
    const MAX_SKIPPED_ROWS: u32 = 64;

    fn asks(&mut self) -> bool {
        self.skipped += 1;
        self.skipped > self.skip
    }

    fn learn(&mut self, is_dead: bool) {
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

/// Begins fetching.
///
/// # Safety
/// `table` must stay open until [`end`].
pub unsafe fn begin(table: Rel) -> *mut pg_sys::IndexFetchTableData {
    // SAFETY: memory of the right size, filled before use. The active snapshot is that of the statement.
    unsafe {
        // Rows that only older snapshots see have no entries in the indexes of a table that was rewritten, so there may be nothing to fetch.
        if pg_sys::XactIsoLevel >= pg_sys::XACT_REPEATABLE_READ as i32
            && pg_sys::ActiveSnapshotSet()
            && let Some(store) = Store::open(table)
        {
            cursor::check_rewrite(&store, Snap::new(pg_sys::GetActiveSnapshot()));
        }
        let fetch = pg_sys::palloc(size_of::<ColumnarFetch>()).cast::<ColumnarFetch>();
        let base = pg_sys::IndexFetchTableData { rel: table.raw() };
        let memory = pg_sys::CurrentMemoryContext;
        fetch.write(ColumnarFetch { base, memory, state: None, was_hidden: false, progress: Progress::default() });
        fetch.cast()
    }
}

/// Lets go of what is held between fetches.
///
/// # Safety
/// `fetch` must come from [`begin`].
pub unsafe fn reset(fetch: *mut pg_sys::IndexFetchTableData) {
    // SAFETY: the caller's promise.
    unsafe {
        if let Some(state) = (*fetch.cast::<ColumnarFetch>()).state() {
            last_found::forget();
            drop(state.store.take());
        }
        *progress(fetch) = Progress { ended: (*progress(fetch)).ended, ..Progress::default() };
    }
}

/// Ends fetching.
///
/// # Safety
/// `fetch` must come from [`begin`].
pub unsafe fn end(fetch: *mut pg_sys::IndexFetchTableData) {
    // SAFETY: the caller's promise.
    unsafe {
        reset(fetch);
        drop((*fetch.cast::<ColumnarFetch>()).state.and_then(|state| state.take()));
        pg_sys::pfree(fetch.cast());
    }
}

/// Fetches the row at a TID; false if the snapshot does not see it.
///
/// # Safety
/// `fetch` must come from [`begin`]; `slot` must be one of ours, of the table's row type.
pub unsafe fn fetch(
    fetch: *mut pg_sys::IndexFetchTableData,
    row_tid: pg_sys::ItemPointerData,
    snapshot: pg_sys::Snapshot,
    slot: *mut pg_sys::TupleTableSlot,
) -> bool {
    let Some(row) = tid::from_tid(row_tid) else { return false };
    // SAFETY: the caller's promise.
    unsafe {
        let table = Rel::new((*fetch).rel);
        let (fetch, snapshot) = (&mut *fetch.cast::<ColumnarFetch>(), Snap::new(snapshot));
        fetch.was_hidden = superseded::is_past(table, row, snapshot) || write_buffer::hides(table, row, snapshot);
        if fetch.was_hidden {
            return false;
        }
        if fetch.state.is_none() {
            fetch.state = Some(ContextOwned::bind_to(fetch.memory, FetchState::default()));
        }
        let Some(state) = fetch.state() else { return false };
        write_buffer::settle_row(table, row);
        if state.store.is_none() {
            state.store = Store::open(table).map(Rc::new);
        }
        let Some(store) = &state.store else { return false };
        if state.fetched == 0 {
            cursor::check_rewrite(store, snapshot);
            // Only the planner's get_actual_variable_range() uses this snapshot. It takes the value from the index, and needs no column.
            if snapshot.kind() == Kind::NonVacuumable {
                slot::want(slot, std::iter::repeat_n(false, (*table.desc()).natts as usize).collect());
            }
        }
        heap::note_serializable_row_read(table, row_tid, snapshot);
        state.fetched += 1;
        let rows = if state.fetched <= MAX_SHARED_CACHE_ROWS { Rows::Few } else { Rows::Many };
        by_number::fetch_with(store, row, slot, &mut state.last, rows, || {
            let found = lookup::find_among(store, row, snapshot, &mut state.stripes)?;
            if snapshot.is_plain() {
                last_found::note(store, row, &found);
            }
            Some(found)
        })
    }
}

/// True if no snapshot can see the row at a TID any more. The index then skips its entry in future, and drops it when it needs room.
///
/// # Safety
/// `fetch` must come from [`begin`], and [`fetch`](fn@fetch) must have been asked for the row.
pub unsafe fn is_dead_to_all(fetch: *mut pg_sys::IndexFetchTableData, row_tid: pg_sys::ItemPointerData) -> bool {
    let Some(row) = tid::from_tid(row_tid) else { return false };
    // SAFETY: the caller's promise.
    unsafe {
        let fetch = &*fetch.cast::<ColumnarFetch>();
        let Some(state) = fetch.state().filter(|_| !fetch.was_hidden) else { return false };
        let Some(store) = &state.store else { return false };
        // Core takes no notice of the answer on a standby.
        if !state.dead.asks() || crate::pg::server::in_recovery() {
            return false;
        }
        let horizon = Horizon::recent(store.table());
        let is_dead = lookup::dead_to_all_among(store, row, horizon, &mut state.stripes).is_some();
        state.dead.learn(is_dead);
        is_dead
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn asked(doubt: &mut DeadCheckBackoff, rows: u32, is_dead: bool) -> u32 {
        let mut asked = 0;
        for _ in 0..rows {
            if doubt.asks() {
                asked += 1;
                doubt.learn(is_dead);
            }
        }
        asked
    }

    #[test]
    fn asks_less_while_rows_live_and_always_when_they_are_dead() {
        let mut doubt = DeadCheckBackoff::default();
        assert_eq!(asked(&mut doubt, 100, true), 100);
        let few = asked(&mut doubt, 10_000, false);
        assert!((100..200).contains(&few), "{few}");
        let after_a_hit = asked(&mut doubt, 1000, true);
        assert!(after_a_hit >= 1000 - DeadCheckBackoff::MAX_SKIPPED_ROWS, "{after_a_hit}");
    }
}
