//! Inspection and integrity checks of columnar tables.

mod check;
mod distinct;
mod foreign_pages;
mod index_check;
mod orphans;
mod salvage;
mod sql;
mod survey;

use super::am;
use super::store::Store;
use super::stripe::{self, StripeDescriptor};
use super::write::write_buffer;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::{LockMode, OpenRel, check_for_interrupts};
use foreign_pages::Mismatch;

/// Opens a columnar table that the user owns.
fn open_owned(table_name: Oid) -> OpenRel {
    let table = OpenRel::owned(table_name, LockMode::AccessShare);
    if !am::is_columnar(table.rel()) {
        OrochiError::WrongObject { what: format!("\"{}\" is not a columnar table", table.rel().name()) }.raise();
    }
    write_buffer::flush_table(table.rel());
    table
}

/// The same, but also accepts another table that has the files of a columnar one.
fn open_damaged(table_name: Oid) -> (OpenRel, Option<Mismatch>) {
    let table = OpenRel::owned(table_name, LockMode::AccessShare);
    match Mismatch::find(table.rel()) {
        mismatch @ Some(Mismatch::ColumnarFile) => (table, mismatch),
        mismatch => (open_owned(table_name), mismatch),
    }
}

/// Runs `each` on every stripe of a table that the user owns.
fn for_each_stripe(table_name: Oid, mut each: impl FnMut(&Store, StripeDescriptor)) {
    let table = open_owned(table_name);
    let Some(store) = Store::open(table.rel()) else { return };
    let snapshot = LatestMvcc::take();
    for described in stripe::list(&store, snapshot.snap()).or_raise() {
        check_for_interrupts();
        each(&store, described);
    }
}
