//! Fetches rows into slots by row number.

use super::last_found;
use super::lookup::{self, Found};
use super::reader::RowReader;
use crate::columnar::store::Store;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::{ColumnarSlot, OwnedColumnarSlot, TableSlot};
use crate::columnar::stripe::OpenStripe;
use crate::pg::Rel;
use crate::pg::access::heap;
use crate::pg::error::OrRaise;
use crate::pg::ffi::externs;
use crate::pg::pg_sys::Datum;
use crate::pg::transaction::snapshot::{Kind, Snap};
use std::rc::Rc;

/// Fetches a row under a snapshot into a slot; false, and the slot cleared, if the snapshot does not see it.
pub fn fetch(store: &Store, row: RowNumber, snapshot: Snap, slot: ColumnarSlot) -> bool {
    let known = (snapshot.kind() == Kind::Any).then(|| last_found::get(store.table(), row)).flatten();
    let find = || known.or_else(|| lookup::find(store, row, snapshot));
    // SAFETY: the cache holds no tuples, and `lookup::find` allocates one when it is called.
    unsafe { fetch_with(store, row, slot, &mut None, find) }
}

/// Like [`fetch`], with a custom lookup and the reader of the previous row of this table.
///
/// # Safety
/// A tuple that `find` returns must be a row of the table that it has allocated in the current memory context.
pub unsafe fn fetch_with(
    store: &Store,
    row: RowNumber,
    slot: ColumnarSlot,
    last: &mut Option<RowReader>,
    find: impl FnOnce() -> Option<Found>,
) -> bool {
    match slot.slot().context().run(find) {
        // SAFETY: `find` has allocated the tuple as one chunk in the slot's context.
        Some(Found::Row(tuple)) => unsafe { slot.store_tuple(tuple) },
        Some(Found::Stripe(stripe, at)) => {
            let row_reader = reader_of(&stripe, last);
            row_reader.want(slot.wanted());
            row_reader.fill_single(store, at, slot).or_raise();
            slot.set_row(row);
            slot.materialize();
            slot.set_system(row_reader.system());
        }
        // A row in another transaction's write buffer has no readable values; callers only learn that it exists.
        Some(Found::Reserved) => {
            slot.slot().store_nulls();
            slot.set_row(row);
        }
        None => {
            slot.slot().clear();
            return false;
        }
    }
    slot.set_table(store.table().oid());
    true
}

/// Reuses the previous reader if it is for this stripe.
#[inline]
pub fn reader_of<'a>(stripe: &Rc<OpenStripe>, last: &'a mut Option<RowReader>) -> &'a mut RowReader {
    last.take_if(|reader| reader.stripe().meta.blob != stripe.meta.blob);
    last.get_or_insert_with(|| RowReader::new(stripe.clone()))
}

/// True if the new version of a row has the same key columns as the old one.
pub fn key_intact(store: &Store, old: RowNumber, new: TableSlot) -> bool {
    let keys = heap::key_columns(store.table());
    if keys.is_empty() {
        return true;
    }
    if let Some(Found::Stripe(stripe, at)) = last_found::get(store.table(), old)
        && stripe.meta.cold.is_none()
        && keys.iter().all(|column| *column < usize::from(stripe.meta.column_count))
    {
        let attributes = store.table().descriptor().attributes();
        let mut reader = RowReader::new(stripe);
        return keys.iter().all(|column| {
            let before = reader.read_single(store, at, *column, &attributes[*column]).or_raise();
            // SAFETY: `before` is a value of this column, and its reader has read no other since.
            unsafe { has_value(store.table(), new, *column, before) }
        });
    }
    // SAFETY: the slot is read only after a fetch from this table, which materializes the row.
    let before = unsafe { OwnedColumnarSlot::new(store) };
    // SAFETY: the value comes from the same column of the old row.
    let is_same = |column: &usize| unsafe { has_value(store.table(), new, *column, before.slot().value(*column)) };
    fetch(store, old, Snap::any(), before.handle()) && keys.iter().all(is_same)
}

/// Whether a column of a slot has the same bytes as another value.
///
/// # Safety
/// `other` must have the column's type.
pub unsafe fn has_value(table: Rel, slot: TableSlot, column: usize, other: Option<Datum>) -> bool {
    let attribute = &table.descriptor().attributes()[column];
    match (slot.slot().value(column), other) {
        // SAFETY: both values have the attribute's type.
        (Some(a), Some(b)) => unsafe { externs::datum_image_eq(a, b, attribute.attbyval, attribute.attlen.into()) },
        (a, b) => a.is_none() && b.is_none(),
    }
}
