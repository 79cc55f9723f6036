//! Caches the stripe row last returned by an index scan, which UPDATE, DELETE and row locks revisit several times.
//!
//! The entry is cleared before the scan ends. Until then the scan's snapshot protects the stripe and any tombstone on
//! the row.

use super::lookup::Found;
use crate::columnar::store::Store;
use crate::columnar::store::key::RowNumber;
use crate::columnar::stripe::OpenStripe;
use crate::pg::Rel;
use crate::pg::access::relation::FileId;
use orochi_encoding::Position;
use std::cell::RefCell;
use std::rc::{Rc, Weak};

struct Last {
    file: FileId,
    /// The scan's storage relation.
    store: Weak<Store<'static>>,
    row: RowNumber,
    stripe: Rc<OpenStripe>,
    at: Position,
}

thread_local! {
    static LAST: RefCell<Option<Last>> = const { RefCell::new(None) };
}

/// Caches a row that the statement's snapshot sees.
#[inline]
pub fn record(store: &Rc<Store<'static>>, row: RowNumber, found: &Found) {
    if let Found::Stripe(stripe, at) = found {
        LAST.set(Some(Last {
            file: store.table().file(),
            store: Rc::downgrade(store),
            row,
            stripe: stripe.clone(),
            at: *at,
        }));
    }
}

/// The location of a row, if it is the cached one.
#[inline]
pub fn get(table: Rel, row: RowNumber) -> Option<Found> {
    LAST.with_borrow(|last| {
        let last = last.as_ref().filter(|last| last.row == row && last.file == table.file())?;
        Some(Found::Stripe(last.stripe.clone(), last.at))
    })
}

/// The scan's storage relation, if it belongs to this table and is open for writing.
#[inline]
pub fn store(table: Rel) -> Option<Rc<Store>> {
    let store = LAST.with_borrow(|last| last.as_ref().filter(|last| last.file == table.file())?.store.upgrade());
    store.filter(|store| store.is_for_write() && store.table().raw() == table.raw())
}

/// Call when a scan ends, restarts or fails.
#[inline]
pub fn forget() {
    LAST.set(None);
}
