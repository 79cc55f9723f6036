//! Inserts index entries for rows loaded by parallel workers.
//!
//! The leader assigns row numbers, but a worker may sort rows within a stripe. Entries are therefore built from the
//! stored stripes once all are written. Only indexes that cannot reject a row take this path.

use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::columnar::store::slot::OwnedColumnarSlot;
use crate::columnar::stripe;
use crate::pg::Rel;
use crate::pg::copy::RowTarget;
use crate::pg::error::OrochiError;
use orochi_encoding::StripeMeta;

/// Indexes all rows of stripes that this command has written.
pub fn index(table: Rel, target: &mut RowTarget, stripes: &[StripeMeta]) -> Result<(), OrochiError> {
    let Some(store) = Store::open(table) else { return Ok(()) };
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let (slot, wanted) = (unsafe { OwnedColumnarSlot::new(&store) }, target.indexed_columns());
    for meta in stripes {
        let stripe = stripe::open(&store, *meta)?;
        let mut reader = RowReader::for_scan(stripe.clone(), Some(wanted.clone()));
        stripe.each_row(&store, |row, at| {
            target.tidy();
            reader.fill(&store, at, slot.handle())?;
            slot.set_row(row);
            // SAFETY: the slot holds the TID and the indexed columns of a row of the table.
            unsafe { target.index(slot.raw()) };
            Ok(())
        })?;
    }
    Ok(())
}
