//! Tuple slots of columnar tables: heap tuple slots that also provide the system columns of stripe rows.

mod methods;

pub use methods::{UNREADABLE_BLOCK, ops, ops_requests, request_ops};

use super::key::RowNumber;
use super::{Store, tid};
use crate::pg::Rel;
use crate::pg::access::tid::Tid;
use crate::pg::executor::owned_values::OwnedValues;
use crate::pg::executor::values::PallocTuple;
use crate::pg::executor::{Slot, SlotKind};
use crate::pg::memory::ContextOwned;
use crate::pg::pg_sys::{self, Oid, TupleTableSlot};
use crate::pg::transaction::ids::{Cid, Xid};
use std::ptr::NonNull;
use std::rc::Rc;

/// The transaction fields of a row that has no tuple header.
#[derive(Clone, Copy)]
pub struct SystemColumns {
    pub xmin: Xid,
    pub xmax: Xid,
    pub cid: Cid,
}

/// PostgreSQL allocates it zeroed, so optional fields have flags.
#[repr(C)]
struct SlotData {
    base: pg_sys::HeapTupleTableSlot,
    /// The values of a row that is materialized without a tuple.
    owned: OwnedValues,
    has_system: bool,
    has_wanted: bool,
    system: SystemColumns,
    /// The columns that the query reads, if `has_wanted`.
    wanted: ContextOwned<Rc<[bool]>>,
    /// The scan of a [deferred](ColumnarSlot::defer) row, or null.
    scan: pg_sys::TableScanDesc,
    index: usize,
    fill: Option<Fill>,
}

/// Reads a deferred row, given its index in the scan's current block.
pub type Fill = unsafe fn(pg_sys::TableScanDesc, usize, ColumnarSlot);

#[inline]
fn data_of(slot: Slot) -> Option<*mut SlotData> {
    (slot.tts_ops == ops()).then(|| slot.raw().cast())
}

/// A slot of any kind with a table's row type.
///
/// Invariant: the slot outlives the handle, is used only with that table, and holds a valid row whenever it is read.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct TableSlot(NonNull<TupleTableSlot>);

impl TableSlot {
    /// # Safety
    /// The slot and its uses must meet the type's invariant.
    #[inline]
    pub unsafe fn of(slot: *mut TupleTableSlot) -> Self {
        // SAFETY: a live slot is not null.
        Self(unsafe { NonNull::new_unchecked(slot) })
    }

    #[inline]
    pub fn raw(self) -> *mut TupleTableSlot {
        self.0.as_ptr()
    }

    #[inline]
    pub fn slot(self) -> Slot {
        // SAFETY: the slot is live, and has its table's descriptor.
        unsafe { Slot::of(self.raw()) }
    }

    /// The row number in its TID.
    #[inline]
    pub fn row(self) -> Option<RowNumber> {
        tid::from_tid(self.slot().tts_tid.into())
    }

    #[inline]
    pub fn set_row(self, row: RowNumber) {
        self.slot().set_tid(tid::to_tid(row).raw());
    }

    #[inline]
    pub fn set_table(self, table: Oid) {
        self.slot().set_table(table);
    }

    /// Does nothing unless it is a columnar slot.
    #[inline]
    pub fn set_system(self, system: SystemColumns) {
        if let Some(data) = data_of(self.slot()) {
            // SAFETY: its operations prove that the slot is a `SlotData`.
            unsafe { ((*data).has_system, (*data).system) = (true, system) };
        }
    }

    /// The row as a heap tuple without out-of-line values.
    pub fn to_tuple(self, table: Rel) -> PallocTuple {
        // SAFETY: by the type's invariant, the slot holds a row of this table.
        unsafe { PallocTuple::from_slot(table, self.raw()) }
    }

    /// Copies the values that it points to into its own memory.
    pub fn materialize(self) {
        let (slot, tid) = (self.slot(), self.slot().tts_tid);
        // SAFETY: the function is the slot's own, and by the type's invariant the slot holds a row.
        unsafe {
            if let Some(materialize) = (*slot.tts_ops).materialize {
                materialize(slot.raw());
            }
        }
        slot.set_tid(tid);
    }
}

/// A [`TableSlot`] that scans and fetches can fill.
///
/// Invariant: the slot also has the operations of [`ops`]. A stripe row points into the reader that filled it, so unless it is
/// materialized, it is not read after that reader has moved on or been dropped.
#[derive(Clone, Copy)]
pub struct ColumnarSlot(TableSlot);

impl std::ops::Deref for ColumnarSlot {
    type Target = TableSlot;

    #[inline]
    fn deref(&self) -> &TableSlot {
        &self.0
    }
}

impl ColumnarSlot {
    /// # Safety
    /// The slot and its uses must meet the type's invariant.
    #[inline]
    pub unsafe fn of(slot: *mut TupleTableSlot) -> Self {
        // SAFETY: the invariant of this type includes that of `TableSlot`.
        Self(unsafe { TableSlot::of(slot) })
    }

    #[inline]
    fn data(self) -> *mut SlotData {
        self.raw().cast()
    }

    /// Stores a tuple, which the slot then owns.
    ///
    /// # Safety
    /// `tuple` must be a row of the table, in one chunk of the slot's memory context.
    pub unsafe fn store_tuple(self, tuple: pg_sys::HeapTuple) {
        self.slot().clear();
        // SAFETY: the slot starts with a heap tuple slot, whose fields are set as by `ExecStoreHeapTuple`.
        let (heap, header) = unsafe { (&mut (*self.data()).base, *tuple) };
        (heap.tuple, heap.off, heap.base.tts_nvalid) = (tuple, 0, 0);
        heap.base.tts_flags &= !(pg_sys::TTS_FLAG_EMPTY as u16);
        heap.base.tts_flags |= pg_sys::TTS_FLAG_SHOULDFREE as u16;
        (heap.base.tts_tid, heap.base.tts_tableOid) = (header.t_self, header.t_tableOid);
    }

    /// Stores a heap tuple without copying it.
    ///
    /// # Safety
    /// `bytes` must be a maximally aligned tuple of the table, and stay unchanged for as long as the slot is read.
    pub unsafe fn store_borrowed(self, bytes: &[u8], tid: Tid, table: Oid) {
        begin_virtual(self.slot());
        // SAFETY: the slot owns nothing, and its fields are set as by `ExecStoreHeapTuple`. Nothing writes through the pointer.
        let data = unsafe { &mut *self.data() };
        data.has_system = false;
        let heap = &mut data.base;
        heap.tupdata = pg_sys::HeapTupleData {
            t_len: bytes.len() as u32,
            t_self: tid.raw(),
            t_tableOid: table,
            t_data: bytes.as_ptr().cast_mut().cast(),
        };
        heap.tuple = &raw mut heap.tupdata;
        heap.off = 0;
        heap.base.tts_nvalid = 0;
        heap.base.tts_flags &= !(pg_sys::TTS_FLAG_EMPTY as u16);
        (heap.base.tts_tid, heap.base.tts_tableOid) = (tid.raw(), table);
    }

    /// Stores a reference to a scan's row, which is read only if the slot is copied. ANALYZE merely counts most rows.
    ///
    /// # Safety
    /// The slot may only be copied, and only until the scan moves on.
    pub unsafe fn defer(self, scan: pg_sys::TableScanDesc, index: usize, fill: Fill) {
        self.slot().clear();
        // SAFETY: the slot is a live `SlotData`, and nothing is called while it is borrowed.
        let data = unsafe { &mut *self.data() };
        (data.scan, data.index, data.fill) = (scan, index, Some(fill));
        data.base.base.tts_flags &= !(pg_sys::TTS_FLAG_EMPTY as u16);
    }

    /// Restricts later fetches to some columns. The others may be NULL.
    pub fn set_wanted(self, columns: Rc<[bool]>) {
        let columns = self.slot().context().own(columns);
        // SAFETY: the slot is a live `SlotData`.
        unsafe { ((*self.data()).wanted, (*self.data()).has_wanted) = (columns, true) };
    }

    /// The columns to fetch; all if `None`.
    #[inline]
    pub fn wanted(self) -> Option<Rc<[bool]>> {
        // SAFETY: with the flag set, the value belongs to the slot's own context, and is borrowed only for the clone.
        unsafe { if (*self.data()).has_wanted { (*self.data()).wanted.get().cloned() } else { None } }
    }
}

/// [`ColumnarSlot::set_wanted`] for the slot of a plan node.
///
/// # Safety
/// `slot` must be the scan slot of a columnar table.
pub unsafe fn want(slot: *mut TupleTableSlot, columns: Rc<[bool]>) {
    // SAFETY: such a slot has the columnar operations, and no row is read here.
    unsafe { ColumnarSlot::of(slot) }.set_wanted(columns);
}

/// Prepares a slot for values that are set one by one. It is cleared only if it may own memory.
#[inline]
pub fn begin_virtual(slot: Slot) {
    let may_own = slot.owns_row()
        || match data_of(slot) {
            // SAFETY: its operations prove that the slot is a `SlotData`.
            Some(data) => unsafe { (*data).owned.is_in_use() },
            None => !slot.is(SlotKind::Virtual),
        };
    if may_own {
        slot.clear();
    }
}

/// Marks a slot as holding a virtual row.
///
/// # Safety
/// The slot must own no row, as after [`begin_virtual`], and all its columns must have been set.
#[inline]
pub unsafe fn end_virtual(slot: Slot) {
    // SAFETY: the extra fields are written only if the slot has them, and it owns no tuple that would leak.
    unsafe {
        if let Some(data) = data_of(slot) {
            ((*data).has_system, (*data).base.tuple, (*data).base.off) = (false, std::ptr::null_mut(), 0);
        }
        slot.mark_filled();
    }
}

/// A columnar slot that is freed on drop.
pub struct OwnedColumnarSlot(ColumnarSlot);

impl OwnedColumnarSlot {
    /// # Safety
    /// Its uses must meet the invariant of [`ColumnarSlot`] for the table of `store`.
    pub unsafe fn new(store: &Store) -> Self {
        // SAFETY: the new slot has the columnar operations and the descriptor of the open table.
        Self(unsafe { ColumnarSlot::of(pg_sys::MakeSingleTupleTableSlot(store.table().desc(), ops())) })
    }

    #[inline]
    pub fn handle(&self) -> ColumnarSlot {
        self.0
    }
}

impl std::ops::Deref for OwnedColumnarSlot {
    type Target = TableSlot;

    #[inline]
    fn deref(&self) -> &TableSlot {
        &self.0
    }
}

impl Drop for OwnedColumnarSlot {
    fn drop(&mut self) {
        if !crate::pg::unwinding() {
            // SAFETY: the slot is standalone, and only this guard frees it.
            unsafe { self.slot().free() }
        }
    }
}
