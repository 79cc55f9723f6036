//! Inspection and integrity checks of columnar tables.

mod check;
mod distinct;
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

/// Opens a columnar table that the user owns.
fn open_owned(table_name: Oid) -> OpenRel {
    let table = OpenRel::owned(table_name, LockMode::AccessShare);
    if !am::is_columnar(table.rel().raw()) {
        OrochiError::WrongObject { what: format!("\"{}\" is not a columnar table", table.rel().name()) }.raise();
    }
    write_buffer::flush_table(table.rel());
    table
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
