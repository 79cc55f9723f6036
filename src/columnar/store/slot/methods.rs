//! The slot operations that PostgreSQL calls. They extend those of heap tuple slots.

use super::{ColumnarSlot, SlotData};
use crate::pg::access::tid::Tid;
use crate::pg::compat;
use crate::pg::executor::{Slot, SlotKind, values};
use crate::pg::pg_sys::{self, Datum, TupleTableSlot, TupleTableSlotOps};
use crate::pg::transaction::ids::Xid;
use pgrx::pg_guard;
use std::cell::Cell;
use std::sync::OnceLock;

/// No file has this block, and no row number.
pub const UNREADABLE_BLOCK: pg_sys::BlockNumber = pg_sys::InvalidBlockNumber - 1;

static OPS: OnceLock<TupleTableSlotOps> = OnceLock::new();

thread_local! {
    static REQUESTS: Cell<u64> = const { Cell::new(0) };
}

// PRIVATE: [executor] Extends heap tuple slots, and reuses their operations on a larger structure.
// Check: `TTSOpsHeapTuple`, `tts_heap_materialize`.
#[inline]
pub fn ops() -> *const TupleTableSlotOps {
    OPS.get_or_init(|| {
        let mut ops = TupleTableSlotOps {
            base_slot_size: size_of::<SlotData>(),
            clear: Some(clear),
            release: Some(release),
            getsysattr: Some(get_system_attribute),
            copyslot: Some(copy_slot),
            materialize: Some(materialize),
            get_heap_tuple: Some(get_heap_tuple),
            copy_heap_tuple: Some(copy_heap_tuple),
            ..*heap_ops()
        };
        compat::set_current_xact_test(&mut ops, is_current_transaction);
        ops
    })
}

// PRIVATE: [executor] Counts requests for slot operations, to tell whether a starting plan scans a columnar table.
// Check: Every scan node calls `table_slot_callbacks` when it is initialized, as in `ExecInitIndexScan`.
/// The operations for `slot_callbacks`.
pub fn request_ops() -> *const TupleTableSlotOps {
    REQUESTS.set(REQUESTS.get() + 1);
    ops()
}

/// Advances when PostgreSQL requests the operations, as it does for every node that scans a columnar table.
#[inline]
pub fn ops_requests() -> u64 {
    REQUESTS.get()
}

fn heap_ops() -> &'static TupleTableSlotOps {
    // SAFETY: PostgreSQL's slot operations are constants.
    unsafe { &*SlotKind::Heap.ops() }
}

impl ColumnarSlot {
    fn materialize_as_heap(self) {
        if let Some(materialize) = heap_ops().materialize {
            // SAFETY: the slot starts with a heap tuple slot, and is only materialized while it holds a row.
            unsafe { materialize(self.raw()) }
        }
    }

    /// The row as a heap tuple with its TID, which PostgreSQL's operations would leave unset.
    fn heap_tuple(self) -> pg_sys::HeapTuple {
        let data = self.data();
        // SAFETY: the slot is live, and owns a tuple after it has been materialized.
        unsafe {
            if (*data).base.tuple.is_null() {
                self.materialize_as_heap();
                (*(*data).base.tuple).t_self = self.slot().tts_tid;
                (*(*data).base.tuple).t_tableOid = self.slot().tts_tableOid;
            } else if Tid::from((*(*data).base.tuple).t_self).block() == UNREADABLE_BLOCK {
                (*(*data).base.tuple).t_self = self.slot().tts_tid;
            }
            (*data).base.tuple
        }
    }

    /// Forms the row's tuple for code that takes it from the slot's fields, as from a heap's slot. Such code may pass
    /// its TID to `heap_delete`, so only the slot's operations return the tuple with its true TID.
    pub fn expose_tuple(self) {
        let tuple = self.heap_tuple();
        // SAFETY: the slot is a live `SlotData`, and owns the tuple.
        unsafe {
            (*tuple).t_self = Tid::new(UNREADABLE_BLOCK, 1).raw();
            if (*self.data()).has_system {
                (*(*tuple).t_data).t_choice.t_heap.t_xmin = (*self.data()).system.xmin.raw();
            }
        }
    }

    /// Gives the slot its own copy of the row. Values are copied without forming a tuple, because most go into a stripe.
    fn own_row(self) {
        let data = self.data();
        // SAFETY: a non-empty slot without a tuple has all its values, and they are copied only if they are not owned yet.
        if unsafe { (*data).base.tuple.is_null() && ((*data).owned.is_in_use() || (*data).owned.take(self.raw())) } {
            return;
        }
        self.heap_tuple();
        self.materialize_as_heap();
    }

    /// Copies a virtual row without forming a tuple. False, and nothing done, for another kind of slot.
    ///
    /// # Safety
    /// `from` must be another slot, with a row of the same type.
    unsafe fn copy_virtual(self, from: Slot) -> bool {
        let (to, columns) = (self.slot(), self.slot().descriptor().len());
        if !from.is(SlotKind::Virtual) || from.tts_nvalid as usize != columns {
            return false;
        }
        to.clear();
        // SAFETY: the arrays of the two slots are distinct, and have `columns` entries of the same types.
        unsafe {
            std::ptr::copy_nonoverlapping(from.tts_values, to.tts_values, columns);
            std::ptr::copy_nonoverlapping(from.tts_isnull, to.tts_isnull, columns);
            super::end_virtual(to);
        }
        self.own_row();
        true
    }

    /// Copies a row as a tuple. PostgreSQL's function for that accepts only its own slots.
    ///
    /// # Safety
    /// As for [`Self::copy_virtual`].
    unsafe fn copy_tuple(self, from: Slot) {
        // SAFETY: `from` holds a row, whose copy is one chunk in this slot's context. Its extra fields are read only if it has them.
        unsafe {
            let Some(copy) = (*from.tts_ops).copy_heap_tuple else { return };
            self.store_tuple(
                self.slot().context().run(|| values::complete(copy(from.raw()), from.tts_tupleDescriptor)),
            );
            if let Some(from) = super::data_of(from) {
                (*self.data()).has_system = (*from).has_system;
                (*self.data()).system = (*from).system;
            }
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn clear(slot: *mut TupleTableSlot) {
    let data = slot.cast::<SlotData>();
    // SAFETY: a slot with these operations is a `SlotData`, which starts with a heap tuple slot.
    unsafe {
        (*data).has_system = false;
        (*data).scan = std::ptr::null_mut();
        (*data).owned.release();
        if let Some(clear) = heap_ops().clear {
            clear(slot);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn release(slot: *mut TupleTableSlot) {
    // SAFETY: a slot with these operations is a `SlotData`, and PostgreSQL clears it before releasing it.
    unsafe { (*slot.cast::<SlotData>()).owned.free() }
}

#[pg_guard]
unsafe extern "C-unwind" fn materialize(slot: *mut TupleTableSlot) {
    // SAFETY: PostgreSQL found this function in the slot's operations, and only materializes non-empty slots.
    unsafe { ColumnarSlot::of(slot) }.own_row()
}

#[pg_guard]
unsafe extern "C-unwind" fn get_heap_tuple(slot: *mut TupleTableSlot) -> pg_sys::HeapTuple {
    // SAFETY: PostgreSQL found this function in the slot's operations, and only reads non-empty slots.
    unsafe { ColumnarSlot::of(slot) }.heap_tuple()
}

#[pg_guard]
unsafe extern "C-unwind" fn copy_heap_tuple(slot: *mut TupleTableSlot) -> pg_sys::HeapTuple {
    // SAFETY: the slot has these operations and is not empty. A deferred row is copied only while its scan is still on it.
    unsafe {
        let slot = ColumnarSlot::of(slot);
        let scan = std::mem::replace(&mut (*slot.data()).scan, std::ptr::null_mut());
        if let Some(fill) = (*slot.data()).fill.filter(|_| !scan.is_null()) {
            fill(scan, (*slot.data()).index, slot);
        }
        pg_sys::heap_copytuple(slot.heap_tuple())
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn copy_slot(to: *mut TupleTableSlot, from: *mut TupleTableSlot) {
    // SAFETY: `to` has these operations, and `ExecCopySlot` requires another, non-empty slot of the same row type.
    unsafe {
        let (to, from) = (ColumnarSlot::of(to), Slot::of(from));
        if !to.copy_virtual(from) {
            to.copy_tuple(from);
        }
        to.slot().set_tid(from.tts_tid);
        to.set_table(from.tts_tableOid);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn get_system_attribute(
    slot: *mut TupleTableSlot,
    attribute: i32,
    is_null: *mut bool,
) -> Datum {
    // SAFETY: a slot with these operations is a `SlotData`, which starts with a heap tuple slot. `is_null` is the caller's output.
    unsafe {
        let data = &*slot.cast::<SlotData>();
        let value = match attribute {
            _ if !data.has_system => None,
            pg_sys::MinTransactionIdAttributeNumber => Some(data.system.xmin.to_u32()),
            pg_sys::MaxTransactionIdAttributeNumber => Some(data.system.xmax.to_u32()),
            pg_sys::MinCommandIdAttributeNumber | pg_sys::MaxCommandIdAttributeNumber => Some(data.system.cid.0),
            _ => None,
        };
        if let Some(value) = value {
            *is_null = false;
            return Datum::from(value);
        }
        heap_ops().getsysattr.map_or(Datum::null(), |get| get(slot, attribute, is_null))
    }
}

/// Whether the current transaction inserted the row. Foreign key checks call it since PostgreSQL 17.
#[pg_guard]
unsafe extern "C-unwind" fn is_current_transaction(slot: *mut TupleTableSlot) -> bool {
    // SAFETY: PostgreSQL found this function in the slot's operations, so the other one applies too.
    let xmin = unsafe { get_system_attribute(slot, pg_sys::MinTransactionIdAttributeNumber, &mut true) };
    Xid::from(xmin.value() as u32).is_current()
}
