//! Frozen tuples, which every snapshot sees, and the test for rows that may be copied that way.

use super::tid::Tid;
use super::{heap, in_place};
use crate::error::OrRaise;
use crate::pg_sys::{self, Datum, HTSV_Result as State, HeapTupleHeaderData, ScanOptions};
use crate::transaction::horizon::oldest_xid;
use crate::transaction::ids::{Cid, Xid};
use crate::{Rel, check_for_interrupts};
use std::ptr::null_mut;

/// Passes `each` the state and a copy of the header of every tuple in a heap.
fn for_each_version(table: Rel, horizon: Xid, mut each: impl FnMut(Tid, State::Type, &HeapTupleHeaderData)) {
    let flags = ScanOptions::SO_TYPE_SEQSCAN | ScanOptions::SO_ALLOW_STRAT;
    // SAFETY: `heap_getnext` refuses other access methods. The scan pins the tuple's page, which is locked while the header is read.
    unsafe {
        let scan =
            pg_sys::heap_beginscan(table.raw(), &raw mut pg_sys::SnapshotAnyData, 0, null_mut(), null_mut(), flags);
        while let Some(tuple) = pg_sys::heap_getnext(scan, pg_sys::ScanDirection::ForwardScanDirection).as_mut() {
            check_for_interrupts();
            let buffer = (*scan.cast::<pg_sys::HeapScanDescData>()).rs_cbuf;
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            let state = pg_sys::HeapTupleSatisfiesVacuum(tuple, horizon.raw(), buffer);
            let header = tuple.t_data.read();
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            each(tuple.t_self.into(), state, &header);
        }
        pg_sys::heap_endscan(scan);
    }
}

/// The newest transaction that has changed a heap, or [`Xid::FROZEN`]. `None` unless all changes precede `horizon`.
pub fn last_change_before(table: Rel, horizon: Xid) -> Option<Xid> {
    let mut newest = Some(Xid::FROZEN);
    for_each_version(table, horizon, |_, state, header| {
        let change = match state {
            State::HEAPTUPLE_LIVE => Some(Xid::from(heap::xmin(header))).filter(|xmin| xmin.precedes(horizon)),
            // A tuple that was rolled back can have any deleter, or none.
            State::HEAPTUPLE_DEAD => heap::update_xid(header).valid().filter(|xmax| xmax.precedes(horizon)).or(newest),
            _ => None,
        };
        newest = newest.zip(change).map(|(newest, change)| newest.newer(change));
    });
    newest
}

/// Freezes the live tuples of a heap that this transaction has created, and that has no HOT chains.
pub fn freeze_new_heap(table: Rel) {
    for_each_version(table, oldest_xid(table), |tid, state, _| {
        if state == State::HEAPTUPLE_INSERT_IN_PROGRESS {
            in_place::freeze(table, tid).or_raise();
        }
    });
}

/// Inserts a frozen row without index entries, which logical decoding skips.
///
/// # Safety
/// `table` must be a heap that this transaction has created, and there must be a valid value for each column.
pub unsafe fn insert(table: Rel, columns: impl Iterator<Item = (Datum, bool)>) {
    let (mut values, mut nulls): (Vec<_>, Vec<_>) = columns.unzip();
    let options = pg_sys::HEAP_INSERT_FROZEN | pg_sys::HEAP_INSERT_NO_LOGICAL;
    // SAFETY: the arrays match the descriptor, and the insertion copies the tuple and its TOAST values.
    unsafe {
        let tuple = pg_sys::heap_form_tuple(table.desc(), values.as_mut_ptr(), nulls.as_mut_ptr());
        pg_sys::heap_insert(table.raw(), tuple, Cid::for_write().0, options as i32, null_mut());
        pg_sys::heap_freetuple(tuple);
    }
}
