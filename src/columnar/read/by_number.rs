//! Fetches rows into slots by row number.

use super::last_found;
use super::lookup::{self, Found};
use super::reader::RowReader;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::{OwnSlot, materialize, set_system, store_tuple, wanted};
use crate::columnar::store::{Store, tid};
use crate::columnar::stripe::OpenStripe;
use crate::pg::error::OrRaise;
use crate::pg::executor::values;
use crate::pg::ffi::externs;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{Rel, pg_sys};
use std::rc::Rc;

/// Fetches a row under a snapshot into a slot; false, and the slot cleared, if the snapshot does not see it.
///
/// # Safety
/// `slot` must be one of ours, for the table's row type.
pub unsafe fn fetch(store: &Store, row: RowNumber, snapshot: Snap, slot: *mut pg_sys::TupleTableSlot) -> bool {
    let known = (snapshot.kind() == Kind::Any).then(|| last_found::get(store.table(), row)).flatten();
    let find = || known.or_else(|| lookup::find(store, row, snapshot));
    // SAFETY: the caller's promise.
    unsafe { fetch_with(store, row, slot, &mut None, Rows::Few, find) }
}

/// How many rows are fetched one after the other.
#[derive(Clone, Copy)]
pub enum Rows {
    Few,
    Many,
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
    rows: Rows,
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
                let row_reader = reader_of(&stripe, last);
                row_reader.want(wanted(slot));
                match rows {
                    Rows::Few => row_reader.fill_single(store, at, slot).or_raise(),
                    Rows::Many => row_reader.fill(store, at, slot).or_raise(),
                }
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

/// A reader of a stripe: that of the last row, if it is one.
#[inline]
pub fn reader_of<'a>(stripe: &Rc<OpenStripe>, last: &'a mut Option<RowReader>) -> &'a mut RowReader {
    last.take_if(|reader| reader.stripe().meta.blob != stripe.meta.blob);
    last.get_or_insert_with(|| RowReader::new(stripe.clone()))
}

/// The columns of a table's unique indexes that foreign keys may refer to, from 0.
pub fn key_columns(table: Rel) -> Vec<usize> {
    // SAFETY: the table is open; the bitmap is a copy of ours.
    unsafe {
        let keys = pg_sys::RelationGetIndexAttrBitmap(table.raw(), pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_KEY);
        let members = std::iter::successors(Some(-1), |member| Some(pg_sys::bms_next_member(keys, *member))).skip(1);
        let numbers = members.take_while(|member| *member >= 0).map(|m| m + pg_sys::FirstLowInvalidHeapAttributeNumber);
        let columns = numbers.filter_map(|number| usize::try_from(number - 1).ok()).collect();
        pg_sys::bms_free(keys);
        columns
    }
}

/// True if the new version of a row has the same key columns as the old one.
///
/// # Safety
/// `new` must be a non-empty slot of the table's row type.
pub unsafe fn key_intact(store: &Store, old: RowNumber, new: *mut pg_sys::TupleTableSlot) -> bool {
    let keys = key_columns(store.table());
    if keys.is_empty() {
        return true;
    }
    if let Some(Found::Stripe(stripe, at)) = last_found::get(store.table(), old) {
        let mut reader = RowReader::new(stripe);
        // SAFETY: the caller's promise; the descriptor is valid while the table is open.
        let is_same = |all: bool, column: &usize| unsafe {
            let before = reader.shared_value(at, *column, values::attributes(store.table().desc()).get(*column)?)?;
            Some(all && has_value(store.table(), new, *column, before))
        };
        if let Some(is_intact) = keys.iter().try_fold(true, is_same) {
            return is_intact;
        }
    }
    let before = OwnSlot::new(store);
    // SAFETY: the caller's promise; the other slot is one of ours, and has a row when its values are looked at.
    unsafe {
        fetch(store, old, Snap::any(), before.raw())
            && keys.iter().all(|column| has_value(store.table(), new, *column, value(before.raw(), *column)))
    }
}

/// # Safety
/// `slot` must be non-empty, and have the column.
unsafe fn value(slot: *mut pg_sys::TupleTableSlot, column: usize) -> Option<pg_sys::Datum> {
    // SAFETY: the caller's promise.
    unsafe {
        values::fetch_columns(slot, column + 1);
        (!*(*slot).tts_isnull.add(column)).then(|| *(*slot).tts_values.add(column))
    }
}

/// Whether a column of a slot has the same bytes as a value of its type.
///
/// # Safety
/// `slot` must be a non-empty slot of the table's row type.
pub unsafe fn has_value(
    table: Rel,
    slot: *mut pg_sys::TupleTableSlot,
    column: usize,
    other: Option<pg_sys::Datum>,
) -> bool {
    // SAFETY: the caller's promise; the descriptor is valid while the table is open.
    unsafe {
        let attribute = &values::attributes(table.desc())[column];
        match (value(slot, column), other) {
            (Some(a), Some(b)) => externs::datum_image_eq(a, b, attribute.attbyval, i32::from(attribute.attlen)),
            (a, b) => a.is_none() && b.is_none(),
        }
    }
}
