//! PostgreSQL's external sort of rows.

use super::SortKey;
use crate::executor::{Descriptor, Slot};
use crate::pg_sys;

/// Invariant: its memory context and descriptor outlive it. Unless it is ended, transaction abort removes its files.
pub struct Tuplesort {
    state: *mut pg_sys::Tuplesortstate,
    descriptor: Descriptor<'static>,
}

impl Tuplesort {
    /// In the current memory context. It spills beyond `kilobytes`.
    ///
    /// # Safety
    /// Each key must name a column, and an operator that sorts its type.
    pub unsafe fn begin(
        descriptor: Descriptor<'static>,
        keys: &[SortKey],
        kilobytes: i32,
        is_scrollable: bool,
    ) -> Self {
        let options = if is_scrollable { pg_sys::TUPLESORT_RANDOMACCESS } else { 0 };
        // SAFETY: the keys match the descriptor, which outlives the sort.
        Self { state: unsafe { super::begin(descriptor.raw(), keys, kilobytes, options) }, descriptor }
    }

    /// Copies a row, whose slot must have the sort's descriptor.
    #[inline]
    pub fn push(&mut self, row: Slot) {
        assert!(!row.is_empty() && row.descriptor() == self.descriptor);
        // SAFETY: the slot holds a row of the sort's type.
        unsafe { pg_sys::tuplesort_puttupleslot(self.state, row.raw()) }
    }

    /// Ends the input.
    pub fn sort(&mut self) {
        // SAFETY: the sort is open, and raises an error in the wrong phase.
        unsafe { pg_sys::tuplesort_performsort(self.state) }
    }

    /// Only for a scrollable sort.
    pub fn rewind(&mut self) {
        // SAFETY: the sort is open, and raises an error in the wrong phase.
        unsafe { pg_sys::tuplesort_rescan(self.state) }
    }

    /// Reads the next or previous row; false at the end.
    ///
    /// # Safety
    /// The slot borrows the row, and must not be read after the next call of any method.
    #[inline]
    pub unsafe fn read(&mut self, slot: Slot, is_forward: bool) -> bool {
        assert!(slot.descriptor() == self.descriptor);
        // SAFETY: the row types match, and a slot that takes no minimal tuples raises an error.
        unsafe { pg_sys::tuplesort_gettupleslot(self.state, is_forward, false, slot.raw(), std::ptr::null_mut()) }
    }

    pub fn end(self) {
        // SAFETY: the sort is open, and is consumed here.
        unsafe { pg_sys::tuplesort_end(self.state) }
    }
}
