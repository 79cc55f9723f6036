//! Inserts index entries for rows loaded by parallel workers.
//!
//! The leader assigns row numbers, but a worker may sort rows within a stripe. Entries are therefore built from the
//! stored stripes once all are written. Only indexes that cannot reject a row take this path.

use crate::columnar::read::reader::RowReader;
use crate::columnar::store::slot::OwnSlot;
use crate::columnar::store::{Store, tid};
use crate::columnar::stripe;
use crate::pg::Rel;
use crate::pg::copy::RowTarget;
use crate::pg::error::OrochiError;
use orochi_encoding::StripeMeta;

/// Makes the entries of all rows of some stripes that this command has written.
pub fn index(table: Rel, target: &mut RowTarget, stripes: &[StripeMeta]) -> Result<(), OrochiError> {
    let Some(store) = Store::open(table) else { return Ok(()) };
    let (slot, wanted) = (OwnSlot::new(&store), target.indexed_columns());
    for meta in stripes {
        let stripe = stripe::open(&store, *meta)?;
        let mut reader = RowReader::for_scan(stripe.clone(), Some(wanted.clone()));
        stripe.each_row(&store, |row, at| {
            target.tidy();
            // SAFETY: the slot is for rows of the table and gets the columns that indexes look at.
            unsafe {
                reader.fill(&store, at, slot.raw())?;
                (*slot.raw()).tts_tid = tid::to_tid(row);
                target.index(slot.raw());
            }
            Ok(())
        })?;
    }
    Ok(())
}
