//! Tuplestores: sequences of rows that spill to a temporary file.

use super::handle::handle;
use super::{Descriptor, Slot};
use crate::memory::work_mem_kilobytes;
use crate::pg_sys::{self, Datum};

handle! {
    /// Invariant: a tuplestore that has not been ended, and whose memory context and resource owner outlive the handle.
    Tuplestore(pg_sys::Tuplestorestate)
}

impl Tuplestore {
    /// In the current memory context. It spills beyond `work_mem`.
    pub fn begin(is_scrollable: bool) -> Self {
        Self::with_limit(is_scrollable, work_mem_kilobytes())
    }

    pub fn with_limit(is_scrollable: bool, kilobytes: i32) -> Self {
        // SAFETY: only allocates.
        unsafe { Self::of(pg_sys::tuplestore_begin_heap(is_scrollable, false, kilobytes)) }
    }

    pub fn len(self) -> usize {
        // SAFETY: reads a counter of a live store.
        unsafe { pg_sys::tuplestore_tuple_count(self.raw()) as usize }
    }

    #[inline]
    pub fn push(self, row: Slot) {
        assert!(!row.is_empty());
        // SAFETY: the slot holds a row, which is copied.
        unsafe { pg_sys::tuplestore_puttupleslot(self.raw(), row.raw()) }
    }

    /// # Safety
    /// The values must have the types of the columns.
    #[inline]
    pub unsafe fn push_values(self, descriptor: Descriptor, values: &[Datum], nulls: &[bool]) {
        assert!(values.len().min(nulls.len()) >= descriptor.len());
        let (values, nulls) = (values.as_ptr().cast_mut(), nulls.as_ptr().cast_mut());
        // SAFETY: both arrays cover all columns, and are only read.
        unsafe { pg_sys::tuplestore_putvalues(self.raw(), descriptor.raw(), values, nulls) }
    }

    /// Reads the next or previous row. At the end, it clears the slot and returns false.
    ///
    /// # Safety
    /// The slot must have the type of the rows. Without `copy`, the row is valid only until the store changes.
    #[inline]
    pub unsafe fn read(self, slot: Slot, is_forward: bool, copy: bool) -> bool {
        // SAFETY: the row types match, and a slot that takes no minimal tuples raises an error.
        unsafe { pg_sys::tuplestore_gettupleslot(self.raw(), is_forward, copy, slot.raw()) }
    }

    /// Moves the read position forward.
    pub fn skip(self, rows: i64) {
        // SAFETY: stops at the end of a live store.
        unsafe { pg_sys::tuplestore_skiptuples(self.raw(), rows, true) };
    }

    pub fn rewind(self) {
        // SAFETY: the store is live, and stores are created with the ability to rewind.
        unsafe { pg_sys::tuplestore_rescan(self.raw()) }
    }

    pub fn clear(self) {
        // SAFETY: the store is live, and `read` forbids using a borrowed row after a change.
        unsafe { pg_sys::tuplestore_clear(self.raw()) }
    }

    /// # Safety
    /// The store must not be used afterwards.
    pub unsafe fn end(self) {
        // SAFETY: the store is live, and this is its last use.
        unsafe { pg_sys::tuplestore_end(self.raw()) }
    }
}
