//! Logs the row changes that logical decoding needs, in statement order. The mover and rewrites do not come here.

use super::bulk;
use super::read::reader::RowReader;
use super::read::{by_number, lookup};
use super::store::Store;
use super::store::key::RowNumber;
use super::store::slot::OwnedColumnarSlot;
use super::stripe;
use super::sys::image::{Columns, Image};
use super::sys::record::{Action, log_change};
use crate::columnar::store::slot::TableSlot;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical::publication::wants_change;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, check_for_interrupts};
use orochi_encoding::StripeMeta;

#[inline]
pub fn inserted(table: Rel, slots: &[TableSlot]) {
    if wants_change(table) {
        for slot in slots {
            let new = image(table, *slot, &Columns::All);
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
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let slot = unsafe { OwnedColumnarSlot::new(&store) };
    stripes.iter().try_for_each(|meta| {
        let stripe = stripe::open(&store, *meta)?;
        let mut reader = RowReader::for_scan(stripe.clone(), None);
        stripe.each_row(&store, |_, at| {
            check_for_interrupts();
            reader.fill(&store, at, slot.handle()).map(|()| inserted(table, &[*slot]))
        })
    })
}

/// As on a heap, the old key is logged only if it has changed. `keeps_keys` says that no unique key has.
#[inline]
pub fn updated(table: Rel, old: RowNumber, new: TableSlot, keeps_keys: bool) {
    if !wants_change(table) {
        return;
    }
    let new = |columns: &Columns| image(table, new, columns);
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
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let slot = unsafe { OwnedColumnarSlot::new(&store) };
    if !bulk::fetch(table, row, slot.handle()) && !by_number::fetch(&store, row, Snap::any(), slot.handle()) {
        lookup::vanished(&store, row).raise();
    }
    image(table, *slot, identity)
}

fn image(table: Rel, slot: TableSlot, columns: &Columns) -> Image {
    // SAFETY: a `TableSlot` holds a row of its table.
    unsafe { Image::of_slot(table, slot.raw(), columns) }
}
