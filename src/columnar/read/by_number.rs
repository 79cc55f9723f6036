//! Rows by their numbers, in slots.

use super::lookup::{self, Found};
use super::reader::RowReader;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::{OwnSlot, materialize, set_system, store_tuple, wanted};
use crate::columnar::store::{Store, tid};
use crate::pg::error::OrRaise;
use crate::pg::snapshot::Snap;
use crate::pg::{externs, values};
use pgrx::pg_sys;

/// Fetches a row under a snapshot into a slot; false, and the slot cleared, if the snapshot does not see it.
///
/// # Safety
/// `slot` must be one of ours, for the table's row type.
pub unsafe fn fetch(store: &Store, row: RowNumber, snapshot: Snap, slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the caller's promise.
    unsafe { fetch_with(store, row, slot, &mut None, || lookup::find(store, row, snapshot)) }
}

/// As [`fetch`], with what finds the row, and what has read the last one.
///
/// # Safety
/// As for [`fetch`]; `find` must return the row of that number, and `last` be kept for rows of this table only.
pub unsafe fn fetch_with(
    store: &Store,
    row: RowNumber,
    slot: *mut pg_sys::TupleTableSlot,
    last: &mut Option<RowReader>,
    find: impl FnOnce() -> Option<Found>,
) -> bool {
    // SAFETY: the caller's promise; rows are made in the slot's own memory context.
    unsafe {
        let old = pg_sys::MemoryContextSwitchTo((*slot).tts_mcxt);
        let found = find();
        pg_sys::MemoryContextSwitchTo(old);
        match found {
            Some(Found::Row(tuple)) => store_tuple(slot, tuple),
            Some(Found::Stripe(stripe, at)) => {
                let blob = stripe.meta.blob;
                let row_reader = match last {
                    Some(reader) if reader.stripe().meta.blob == blob => reader,
                    _ => last.insert(RowReader::new(stripe)),
                };
                row_reader.want(wanted(slot));
                row_reader.fill(store, at, slot).or_raise();
                (*slot).tts_tid = tid::to_tid(row);
                materialize(slot);
                set_system(slot, row_reader.system());
            }
            // What a transaction in progress holds in memory has no values to show; callers only learn that it is there.
            Some(Found::Reserved) => {
                pg_sys::ExecStoreAllNullTuple(slot);
                (*slot).tts_tid = tid::to_tid(row);
            }
            None => {
                pg_sys::ExecClearTuple(slot);
                return false;
            }
        }
        (*slot).tts_tableOid = store.table().oid();
    }
    true
}

/// True if the new version of a row has the same key columns (those of unique indexes) as the old one.
///
/// # Safety
/// `new` must be a non-empty slot of the table's row type.
pub unsafe fn key_intact(store: &Store, old: RowNumber, new: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the table is open; the bitmap is a copy of ours.
    unsafe {
        let keys =
            pg_sys::RelationGetIndexAttrBitmap(store.table().raw(), pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_KEY);
        if keys.is_null() {
            return true;
        }
        let before = OwnSlot::new(store);
        let intact = fetch(store, old, Snap::any(), before.raw()) && same_values(store, keys, before.raw(), new);
        pg_sys::bms_free(keys);
        intact
    }
}

/// # Safety
/// Both slots must be non-empty slots of the table's row type.
unsafe fn same_values(
    store: &Store,
    keys: *mut pg_sys::Bitmapset,
    a: *mut pg_sys::TupleTableSlot,
    b: *mut pg_sys::TupleTableSlot,
) -> bool {
    let mut member = -1;
    // SAFETY: the caller's promise; attribute numbers come from the relation's own indexes.
    unsafe {
        let attributes = values::attributes(store.table().desc());
        loop {
            member = pg_sys::bms_next_member(keys, member);
            if member < 0 {
                return true;
            }
            let number = member + pg_sys::FirstLowInvalidHeapAttributeNumber;
            if number <= 0 {
                return false;
            }
            let attribute = &attributes[number as usize - 1];
            values::fetch_columns(a, number as usize);
            values::fetch_columns(b, number as usize);
            let i = number as usize - 1;
            let (null_a, null_b) = (*(*a).tts_isnull.add(i), *(*b).tts_isnull.add(i));
            if null_a != null_b {
                return false;
            }
            let (va, vb) = (*(*a).tts_values.add(i), *(*b).tts_values.add(i));
            if !null_a && !externs::datum_image_eq(va, vb, attribute.attbyval, i32::from(attribute.attlen)) {
                return false;
            }
        }
    }
}
