//! Tuple table slots: a copyable handle and an owning guard. Column indexes start at 0.
//!
//! Reading is safe. Storing is not, because a datum does not know its type or its lifetime.

use super::Descriptor;
use super::handle::handle;
use crate::memory::Context;
use crate::pg_sys::{self, Datum, ItemPointerData, Oid, TupleTableSlotOps};
use crate::{Rel, unwinding};

#[derive(Clone, Copy)]
pub enum SlotKind {
    Virtual,
    Minimal,
    Heap,
}

impl SlotKind {
    #[inline]
    pub fn ops(self) -> *const TupleTableSlotOps {
        match self {
            Self::Virtual => &raw const pg_sys::TTSOpsVirtual,
            Self::Minimal => &raw const pg_sys::TTSOpsMinimalTuple,
            Self::Heap => &raw const pg_sys::TTSOpsHeapTuple,
        }
    }
}

handle! {
    /// Invariant: a slot that has a descriptor and outlives the handle. It is empty or holds a row of that type.
    Slot(pg_sys::TupleTableSlot)
}

impl Slot {
    /// A slot that is freed with the current memory context. It pins a relation's descriptor: see [`OwnedSlot`].
    pub fn standalone(descriptor: Descriptor, kind: SlotKind) -> Self {
        // SAFETY: the descriptor is complete, and the methods are static.
        unsafe { Self::of(pg_sys::MakeSingleTupleTableSlot(descriptor.raw(), kind.ops())) }
    }

    #[inline]
    pub fn descriptor(self) -> Descriptor<'static> {
        // SAFETY: the descriptor lives at least as long as its slot.
        unsafe { Descriptor::of(self.tts_tupleDescriptor) }
    }

    #[inline]
    pub fn context(self) -> Context {
        // SAFETY: the slot itself is allocated in this context.
        unsafe { Context::of(self.tts_mcxt) }
    }

    #[inline]
    pub fn is(self, kind: SlotKind) -> bool {
        self.tts_ops == kind.ops()
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        u32::from(self.tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0
    }

    #[inline]
    pub fn non_empty(self) -> Option<Self> {
        (!self.is_empty()).then_some(self)
    }

    /// Whether clearing the slot frees its row.
    #[inline]
    pub fn owns_row(self) -> bool {
        u32::from(self.tts_flags) & pg_sys::TTS_FLAG_SHOULDFREE != 0
    }

    #[inline]
    pub fn clear(self) -> Self {
        // SAFETY: every slot can be cleared.
        unsafe { pg_sys::ExecClearTuple(self.raw()) };
        self
    }

    /// Deforms the first `count` columns, unless that has been done.
    #[inline]
    pub fn deform(self, count: usize) {
        if (self.tts_nvalid as usize) < count {
            self.deform_more(count);
        }
    }

    #[inline(never)]
    fn deform_more(self, count: usize) {
        assert!(!self.is_empty() && count <= self.descriptor().len());
        // SAFETY: the slot holds a row with this many columns.
        unsafe { pg_sys::slot_getsomeattrs_int(self.raw(), count as i32) }
    }

    /// `None` for NULL.
    #[inline]
    pub fn value(self, index: usize) -> Option<Datum> {
        if self.tts_nvalid as usize <= index {
            self.deform_more(index.saturating_add(1));
        }
        // SAFETY: the first `tts_nvalid` entries of both arrays are initialized.
        unsafe { (!*self.tts_isnull.add(index)).then(|| *self.tts_values.add(index)) }
    }

    /// All columns.
    #[inline]
    pub fn values(self) -> impl ExactSizeIterator<Item = Option<Datum>> {
        let count = self.descriptor().len();
        self.deform(count);
        (0..count).map(move |index| self.value(index))
    }

    /// The values and NULL flags of the first `count` columns.
    ///
    /// # Safety
    /// The slot must not change while the slices are in use.
    #[inline]
    pub unsafe fn arrays<'a>(self, count: usize) -> (&'a [Datum], &'a [bool]) {
        self.deform(count);
        // SAFETY: `deform` has initialized this many entries of both arrays.
        unsafe {
            (std::slice::from_raw_parts(self.tts_values, count), std::slice::from_raw_parts(self.tts_isnull, count))
        }
    }

    /// Overwrites one column of a virtual row.
    ///
    /// # Safety
    /// The slot must have this column. The value must have its type, and stay valid while the slot holds it.
    #[inline]
    pub unsafe fn set(self, index: usize, value: Option<Datum>) {
        // SAFETY: both functions have the same requirements.
        unsafe { self.set_datum(index, value.unwrap_or(Datum::null()), value.is_none()) }
    }

    /// # Safety
    /// As for [`Self::set`].
    #[inline]
    pub unsafe fn set_datum(self, index: usize, value: Datum, is_null: bool) {
        debug_assert!(index < self.descriptor().len());
        // SAFETY: both arrays have an entry for each column.
        unsafe { (*self.tts_values.add(index), *self.tts_isnull.add(index)) = (value, is_null) };
    }

    /// `ExecStoreVirtualTuple`, without a call.
    ///
    /// # Safety
    /// The slot must have been cleared or hold a virtual row that it does not own. Every column that will be read must have been set.
    #[inline]
    pub unsafe fn mark_filled(self) -> Self {
        // SAFETY: writes two fields of a live slot.
        unsafe {
            (*self.raw()).tts_flags &= !(pg_sys::TTS_FLAG_EMPTY as u16);
            (*self.raw()).tts_nvalid = self.descriptor().len() as i16;
        }
        self
    }

    /// Clears the slot and stores a virtual row.
    ///
    /// # Safety
    /// As for [`Self::set`], with one value for each column.
    #[inline]
    pub unsafe fn store(self, values: impl IntoIterator<Item = Option<Datum>>) -> Self {
        self.clear();
        // SAFETY: the slot is clear, and the values match its columns in number and type.
        unsafe {
            values.into_iter().enumerate().for_each(|(index, value)| self.set(index, value));
            self.mark_filled()
        }
    }

    /// Sets every NULL flag, without changing whether the slot is empty.
    #[inline]
    pub fn set_all_null(self) {
        // SAFETY: the array has a flag for each column.
        unsafe { std::slice::from_raw_parts_mut(self.tts_isnull, self.descriptor().len()) }.fill(true);
    }

    pub fn store_nulls(self) -> Self {
        // SAFETY: NULL is a value of every type.
        unsafe { pg_sys::ExecStoreAllNullTuple(self.raw()) };
        self
    }

    /// # Safety
    /// `source` must be another slot of the same row type.
    #[inline]
    pub unsafe fn copy_from(self, source: Self) -> Self {
        assert!(!source.is_empty());
        // SAFETY: the source holds a row of this slot's type.
        unsafe { pg_sys::ExecCopySlot(self.raw(), source.raw()) };
        self
    }

    /// A copy of the row as a composite value. The descriptor must be a table's, or blessed.
    pub fn to_composite(self) -> Datum {
        assert!(!self.is_empty());
        // SAFETY: the slot holds a row.
        unsafe { pg_sys::ExecFetchSlotHeapTupleDatum(self.raw()) }
    }

    #[inline]
    pub fn set_tid(self, tid: ItemPointerData) {
        // SAFETY: writes a plain field of a live slot.
        unsafe { (*self.raw()).tts_tid = tid };
    }

    #[inline]
    pub fn set_table(self, table: Oid) {
        // SAFETY: writes a plain field of a live slot.
        unsafe { (*self.raw()).tts_tableOid = table };
    }

    /// # Safety
    /// The slot must not belong to an executor, and must not be used afterwards.
    pub unsafe fn free(self) {
        // SAFETY: this is the last use of a standalone slot.
        unsafe { pg_sys::ExecDropSingleTupleTableSlot(self.raw()) }
    }
}

/// A slot in the current memory context that releases its pins on drop.
pub struct OwnedSlot(Slot);

impl OwnedSlot {
    pub fn new(descriptor: Descriptor, kind: SlotKind) -> Self {
        Self(Slot::standalone(descriptor, kind))
    }

    /// Of the kind that the table's access method fills.
    pub fn for_table(table: Rel) -> Self {
        // SAFETY: the table is open, and without a list the slot is standalone.
        Self(unsafe { Slot::of(pg_sys::table_slot_create(table.raw(), std::ptr::null_mut())) })
    }
}

impl std::ops::Deref for OwnedSlot {
    type Target = Slot;

    #[inline]
    fn deref(&self) -> &Slot {
        &self.0
    }
}

impl Drop for OwnedSlot {
    fn drop(&mut self) {
        if !unwinding() {
            // SAFETY: the slot is standalone, and freed only here.
            unsafe { self.0.free() }
        }
    }
}
