//! INSERT and COPY: the first rows of a statement go to the row store, the others through a write buffer into stripes.

use super::route::{Route, count_stripe, route};
use super::{pressure, write_buffer};
use crate::columnar::store::key::{Item, KeyRange, RowNumber};
use crate::columnar::store::row::{self, First};
use crate::columnar::store::slot::{self, System};
use crate::columnar::store::{Store, numbers, tid};
use crate::monitor::counters::{self, Counter};
use crate::pg::access::{heap, speculative};
use crate::pg::executor::values::PallocTuple;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, pg_sys};

/// Inserts the rows in some slots and sets the slots' TIDs.
///
/// # Safety
/// The slots must be non-empty slots of the table's row type.
pub unsafe fn insert(table: Rel, slots: &[*mut pg_sys::TupleTableSlot], cid: pg_sys::CommandId) {
    let mut rest = slots;
    while !rest.is_empty() {
        // SAFETY: the caller's promise.
        let taken = unsafe {
            match route(table, cid, rest.len()) {
                Route::RowStore(count) => {
                    for slot in rest.iter().take(count) {
                        let row = into_row_store(table, *slot, cid, First::Insert);
                        finish(table, &[*slot], row, cid);
                    }
                    count
                }
                Route::Buffer(stripes) => {
                    let pushed = write_buffer::push(table, rest, cid, stripes);
                    if pushed.closed {
                        count_stripe(table);
                    }
                    finish(table, rest.get(..pushed.count).unwrap_or_default(), pushed.first, cid);
                    pushed.count
                }
            }
        };
        rest = rest.get(taken..).unwrap_or_default();
    }
}

/// Inserts a row on probation (ON CONFLICT).
///
/// # Safety
/// As for [`insert`].
pub unsafe fn insert_speculative(table: Rel, slot: *mut pg_sys::TupleTableSlot, cid: pg_sys::CommandId, token: u32) {
    // SAFETY: the caller's promise.
    unsafe {
        let row = into_row_store(table, slot, cid, First::Speculate(token));
        finish(table, &[slot], row, cid);
    }
}

/// # Safety
/// As for [`insert`].
unsafe fn into_row_store(
    table: Rel,
    slot: *mut pg_sys::TupleTableSlot,
    cid: pg_sys::CommandId,
    first: First,
) -> RowNumber {
    pressure::admit(table, cid);
    let store = Store::open_for_write(table);
    let number = numbers::next(table);
    // SAFETY: the caller's promise.
    let tuple = unsafe { PallocTuple::from_slot(table, slot) };
    row::insert(&store, number, tuple.image(), cid, first);
    counters::add(Counter::RowsInsertedRowStore, 1);
    number
}

/// Tells the slots where their rows are, whose numbers begin with `first`, and others that there are rows.
///
/// # Safety
/// As for [`insert`].
unsafe fn finish(table: Rel, slots: &[*mut pg_sys::TupleTableSlot], first: RowNumber, cid: pg_sys::CommandId) {
    // SAFETY: the caller's promise.
    unsafe {
        let xmin = pg_sys::GetCurrentTransactionId();
        for (slot, row) in slots.iter().zip(first.0..) {
            (**slot).tts_tid = tid::to_tid(RowNumber(row));
            (**slot).tts_tableOid = table.oid();
            slot::set_system(*slot, System { xmin, xmax: pg_sys::InvalidTransactionId, cid });
        }
        pg_sys::pgstat_count_heap_insert(table.raw(), slots.len() as i64);
        heap::check_serializable_write(table, None);
    }
}

/// Confirms or withdraws a row inserted on probation.
pub fn complete_speculative(table: Rel, row: RowNumber, succeeded: bool) {
    let store = Store::open_for_write(table);
    let mut items = store.scan(KeyRange::row(row), Snap::any());
    let mut tids = Vec::new();
    while let Some(stored) = items.next_any() {
        if let Item::Row { part, .. } = stored.item
            && (part == 0 || !succeeded)
        {
            tids.push(stored.pinned.tid());
        }
    }
    drop(items);
    for mut at in tids {
        if succeeded {
            speculative::confirm(store.relation(), at);
        } else {
            // SAFETY: the tuples are ours and were inserted on probation (parts after the first are withdrawn with it).
            unsafe { pg_sys::heap_abort_speculative(store.relation().raw(), &mut at) };
        }
    }
}
