//! Falls back to PostgreSQL's tuplesort when the candidates exceed the memory limit.

use crate::pg::pg_sys::{self, MemoryContext, MinimalTuple, TupleDesc, TupleTableSlot};
use crate::pg::sort::{self, SortKey};

/// Rows in PostgreSQL's sort, which writes what does not fit to temporary files.
pub struct Sorter {
    state: *mut pg_sys::Tuplesortstate,
    slot: *mut TupleTableSlot,
}

impl Sorter {
    /// Without rows, which `work_mem` holds for.
    ///
    /// # Safety
    /// `memory` must live as long as the sorter, and `desc` as long as it; the keys must be of its columns.
    pub unsafe fn new(memory: MemoryContext, desc: TupleDesc, keys: &[SortKey]) -> Self {
        // SAFETY: the caller's promise.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo(memory);
            let slot = pg_sys::MakeSingleTupleTableSlot(desc, &raw const pg_sys::TTSOpsMinimalTuple);
            let state = sort::begin(desc, keys, pg_sys::work_mem, pg_sys::TUPLESORT_RANDOMACCESS);
            pg_sys::MemoryContextSwitchTo(old);
            Self { state, slot }
        }
    }

    /// Adds a row.
    ///
    /// # Safety
    /// Here and below the query must be running, and the sort not have ended; the row must have the columns of the descriptor.
    pub unsafe fn put(&mut self, tuple: MinimalTuple) {
        // SAFETY: the caller's promise; the sort copies the row.
        unsafe {
            pg_sys::ExecStoreMinimalTuple(tuple, self.slot, false);
            pg_sys::tuplesort_puttupleslot(self.state, self.slot);
            pg_sys::ExecClearTuple(self.slot);
        }
    }

    /// Sorts the rows; no more can be added.
    ///
    /// # Safety
    /// As for [`Self::put`].
    pub unsafe fn sort(&mut self) {
        // SAFETY: the caller's promise.
        unsafe { pg_sys::tuplesort_performsort(self.state) }
    }

    /// Goes back before the first row.
    ///
    /// # Safety
    /// As for [`Self::put`]; the rows must be sorted.
    pub unsafe fn rewind(&mut self) {
        // SAFETY: the caller's promise.
        unsafe { pg_sys::tuplesort_rescan(self.state) }
    }

    /// The next row, or the one before. It stays until the next call.
    ///
    /// # Safety
    /// As for [`Self::rewind`].
    pub unsafe fn next(&mut self, forward: bool) -> Option<MinimalTuple> {
        // SAFETY: the caller's promise.
        unsafe {
            let found = pg_sys::tuplesort_gettupleslot(self.state, forward, false, self.slot, std::ptr::null_mut());
            found.then(|| pg_sys::ExecFetchSlotMinimalTuple(self.slot, std::ptr::null_mut()))
        }
    }

    /// Frees everything.
    ///
    /// # Safety
    /// As for [`Self::put`].
    pub unsafe fn end(self) {
        // SAFETY: the caller's promise.
        unsafe {
            pg_sys::ExecDropSingleTupleTableSlot(self.slot);
            pg_sys::tuplesort_end(self.state);
        }
    }
}
