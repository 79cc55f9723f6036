//! Copies of rows as minimal tuples.

use super::Slot;
use crate::memory::Context;
use crate::node::Ref;
use crate::pg_sys::{self, MinimalTupleData};

/// Invariant: the memory context of the copy is not reset while the handle is in use.
#[derive(Clone, Copy)]
pub struct StoredRow(Ref<MinimalTupleData>);

impl StoredRow {
    pub fn copy(slot: Slot, context: Context) -> Self {
        assert!(!slot.is_empty());
        // SAFETY: the slot holds a row, which is copied into a new allocation.
        Self(context.run(|| unsafe { Ref::of(pg_sys::ExecCopySlotMinimalTuple(slot.raw())) }))
    }

    pub fn bytes(self) -> usize {
        self.0.t_len as usize
    }

    /// Makes a slot for minimal tuples point to the row.
    ///
    /// # Safety
    /// The slot must have the row's type, and must not be read after the row is freed.
    pub unsafe fn load(self, slot: Slot) -> Slot {
        // SAFETY: PostgreSQL checks the kind of the slot, which does not take ownership.
        unsafe { pg_sys::ExecStoreMinimalTuple(self.0.raw(), slot.raw(), false) };
        slot
    }
}
