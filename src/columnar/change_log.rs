//! Logs the row changes of published tables for logical decoding, in statement order. The mover and rewrites do not come here.

use super::bulk;
use super::read::reader::RowReader;
use super::read::{by_number, lookup};
use super::store::Store;
use super::store::key::RowNumber;
use super::store::slot::OwnSlot;
use super::stripe;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical::image::{Columns, Image};
use crate::pg::logical::publication::wants_change;
use crate::pg::logical::record::{Action, log_change};
use crate::pg::pg_sys::TupleTableSlot;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, check_for_interrupts};
use orochi_encoding::StripeMeta;

/// # Safety
/// Each slot must hold a row of the table.
#[inline]
pub unsafe fn inserted(table: Rel, slots: &[*mut TupleTableSlot]) {
    if wants_change(table) {
        for slot in slots {
            // SAFETY: both functions have the same contract.
            let new = unsafe { Image::of_slot(table, *slot, &Columns::All) };
            log_change(table, Action::Insert, None, Some(&new)).or_raise();
        }
    }
}

/// For the stripes that the workers of a parallel COPY have built.
pub fn loaded(table: Rel, stripes: &[StripeMeta]) -> Result<(), OrochiError> {
    if !wants_change(table) {
        return Ok(());
    }
    let store = Store::open_for_write(table);
    let slot = OwnSlot::new(&store);
    stripes.iter().try_for_each(|meta| {
        let stripe = stripe::open(&store, *meta)?;
        let mut reader = RowReader::for_scan(stripe.clone(), None);
        stripe.each_row(&store, |_, at| {
            check_for_interrupts();
            // SAFETY: the slot has the table's row type, and the reader fills all columns.
            unsafe { reader.fill(&store, at, slot.raw()).map(|()| inserted(table, &[slot.raw()])) }
        })
    })
}

/// As on a heap, the old key is logged only if it has changed. `keeps_keys` says that no unique key has.
///
/// # Safety
/// `new` must hold a row of the table.
#[inline]
pub unsafe fn updated(table: Rel, old: RowNumber, new: *mut TupleTableSlot, keeps_keys: bool) {
    if !wants_change(table) {
        return;
    }
    // SAFETY: both functions have the same contract.
    let new = |columns: &Columns| unsafe { Image::of_slot(table, new, columns) };
    let old = Columns::identity(table).and_then(|identity| match identity {
        Columns::All => Some(old_image(table, old, &identity)),
        Columns::Key(_) if keeps_keys => None,
        Columns::Key(_) => Some(old_image(table, old, &identity)).filter(|old| old.bytes() != new(&identity).bytes()),
    });
    log_change(table, Action::Update, old.as_ref(), Some(&new(&Columns::All))).or_raise();
}

#[inline]
pub fn deleted(table: Rel, row: RowNumber) {
    if wants_change(table) {
        let old = Columns::identity(table).map(|identity| old_image(table, row, &identity));
        log_change(table, Action::Delete, old.as_ref(), None).or_raise();
    }
}

/// A row that this transaction has just deleted or replaced.
fn old_image(table: Rel, row: RowNumber, identity: &Columns) -> Image {
    let store = Store::open_for_write(table);
    let slot = OwnSlot::new(&store);
    // SAFETY: the slot is a columnar one of the table's row type, and is read only after a successful fetch.
    unsafe {
        if !bulk::fetch(table, row, slot.raw()) && !by_number::fetch(&store, row, Snap::any(), slot.raw()) {
            lookup::vanished(&store, row).raise();
        }
        Image::of_slot(table, slot.raw(), identity)
    }
}
