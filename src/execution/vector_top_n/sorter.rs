//! Falls back to PostgreSQL's tuplesort when the candidates exceed the memory limit.

use crate::pg::executor::{Descriptor, Slot, SlotKind};
use crate::pg::memory::{Context, work_mem_kilobytes};
use crate::pg::pg_sys::{self, MinimalTuple};
use crate::pg::sort::SortKey;
use crate::pg::sort::tuplesort::Tuplesort;

/// A scrollable sort of minimal tuples, which spills beyond `work_mem`.
pub struct Sorter {
    sort: Tuplesort,
    slot: Slot,
}

impl Sorter {
    /// # Safety
    /// Each key must name a column, and an operator that sorts its type.
    pub unsafe fn new(memory: Context, desc: Descriptor<'static>, keys: &[SortKey]) -> Self {
        memory.run(|| Self {
            slot: Slot::standalone(desc, SlotKind::Minimal),
            // SAFETY: the keys match the descriptor.
            sort: unsafe { Tuplesort::begin(desc, keys, work_mem_kilobytes(), true) },
        })
    }

    /// # Safety
    /// The tuple must have the sorter's row type.
    pub unsafe fn put(&mut self, tuple: MinimalTuple) {
        // SAFETY: the slot has the tuple's type, and borrows it only until it is cleared below.
        unsafe { pg_sys::ExecStoreMinimalTuple(tuple, self.slot.raw(), false) };
        self.sort.push(self.slot);
        self.slot.clear();
    }

    /// Ends the input.
    pub fn sort(&mut self) {
        self.sort.sort();
    }

    pub fn rewind(&mut self) {
        self.sort.rewind();
    }

    /// The next or previous row, which is valid until the next call.
    pub fn next(&mut self, forward: bool) -> Option<MinimalTuple> {
        // SAFETY: the slot is read only here, right after it was filled.
        unsafe {
            self.sort
                .read(self.slot, forward)
                .then(|| pg_sys::ExecFetchSlotMinimalTuple(self.slot.raw(), std::ptr::null_mut()))
        }
    }

    pub fn end(self) {
        // SAFETY: the slot is standalone and private, and the sorter is consumed.
        unsafe { self.slot.free() };
        self.sort.end();
    }
}
