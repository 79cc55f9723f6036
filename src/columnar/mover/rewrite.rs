//! Rewrites stripes without their dead rows.

use super::builder;
use super::old_tombstones::OldTombstones;
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::OwnSlot;
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe::{self, Described, OpenStripe, blob};
use crate::columnar::write::write_buffer;
use crate::pg::access::heap::{self, TM_Result};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::server::process::yield_cpu_at;
use crate::pg::transaction::snapshot::LatestMvcc;
use orochi_encoding::{DeleteBitmap, Position, StripeMeta};
use std::rc::Rc;

/// A row: its number, its stripe's place among those that are written anew, and its place there.
type RowAt = (u64, usize, Position);

/// What there is now, with all that the transaction has written itself: a snapshot does not see what its own command writes.
pub fn fresh_snapshot() -> LatestMvcc {
    // SAFETY: the mover runs in a transaction.
    unsafe { pg_sys::CommandCounterIncrement() };
    LatestMvcc::take()
}

/// A new command, under which the mover writes. It may delete what the transaction has written so far: within one command nothing can be deleted that
/// was written by it.
pub fn command() -> pg_sys::CommandId {
    // SAFETY: the mover runs in a transaction.
    unsafe {
        pg_sys::CommandCounterIncrement();
        pg_sys::GetCurrentCommandId(true)
    }
}

/// Writes the rows of some stripes anew as one.
pub fn into_one(store: &Store, group: &[Described], snapshot: &LatestMvcc) -> Result<(), OrochiError> {
    let fail = |error| write_buffer::writer_error(store.table(), &error);
    let mut builder = builder(store.table())?;
    let any_order = builder.sorts();
    let dropped = for_each_row(store, group, snapshot, any_order, |row, slot| {
        // SAFETY: the slot holds a row of the table.
        unsafe { builder.push(row, slot).map_err(fail) }
    })?;
    if builder.rows() > 0 {
        stripe::write(store, &builder.finish().map_err(fail)?.finished, command());
    }
    remove_old(store, group, dropped)
}

/// Hands out the rows of some stripes in the order of their numbers, or in any; returns their tombstones, which know the rows that are left out.
pub fn for_each_row(
    store: &Store,
    group: &[Described],
    snapshot: &LatestMvcc,
    any_order: bool,
    mut each: impl FnMut(u64, *mut pg_sys::TupleTableSlot) -> Result<(), OrochiError>,
) -> Result<OldTombstones, OrochiError> {
    let (mut dropped, slot) = (OldTombstones::default(), OwnSlot::new(store));
    // What may come in any order comes stripe by stripe, so that the places of one stripe's rows are in memory at a time.
    for stripes in group.chunks(if any_order { 1 } else { group.len().max(1) }) {
        let (mut readers, mut rows, mut tombstones) = (Vec::new(), Vec::new(), Vec::new());
        for (i, described) in stripes.iter().enumerate() {
            tombstones.push(dropped.load(store, described, snapshot));
            let stripe = stripe::open_described(store, *described)?;
            list_rows(store, &stripe, i, &mut rows)?;
            // Rows that are put in the order of their numbers are all over a sorted stripe.
            let near = any_order || stripe.footer().is_increasing();
            readers.push(if near { RowReader::for_scan(stripe, None) } else { RowReader::new(stripe) });
        }
        if !any_order {
            rows.sort_unstable_by_key(|(row, _, _)| *row);
        }
        for (step, (row, reader, at)) in rows.into_iter().enumerate() {
            yield_cpu_at(step);
            if tombstones[reader].contains(RowNumber(row)) {
                dropped.leave_out(RowNumber(row));
                continue;
            }
            // SAFETY: the slot is one of ours, of the table's row type, and the reader keeps its values.
            unsafe { readers[reader].fill(store, at, slot.raw())? };
            each(row, slot.raw())?;
        }
    }
    Ok(dropped)
}

fn list_rows(store: &Store, stripe: &Rc<OpenStripe>, reader: usize, rows: &mut Vec<RowAt>) -> Result<(), OrochiError> {
    let count = stripe.meta.row_count as usize;
    rows.try_reserve(count).map_err(|_| OrochiError::OutOfMemory {
        detail: format!("Failed to allocate the row number list for {count} rows."),
    })?;
    stripe.each_row(store, |row, at| {
        if !stripe.is_deleted(store, at)? {
            rows.push((row.0, reader, at));
        }
        Ok(())
    })
}

/// The bitmap of a stripe into which no row has been moved yet.
pub fn all_missing(store: &Store, meta: &StripeMeta) -> Result<DeleteBitmap, OrochiError> {
    DeleteBitmap::full(meta.row_count).map_err(|error| write_buffer::writer_error(store.table(), &error))
}

/// Describes a stripe whose bytes have been written, with a bitmap of the rows that it does not have.
pub fn describe(
    store: &Store,
    mut meta: StripeMeta,
    missing: &DeleteBitmap,
    cid: pg_sys::CommandId,
) -> Result<Described, OrochiError> {
    (meta.deleted, meta.deleted_count) = (None, missing.count());
    if missing.count() > 0 {
        let encoded = missing.encode().map_err(|error| write_buffer::writer_error(store.table(), &error))?;
        meta.deleted = Some(blob::write(store, &[encoded], cid));
    }
    let tid = stripe::insert_meta(store, &meta, cid);
    Ok(Described { meta, xmin: pg_sys::InvalidTransactionId, tid })
}

/// The same in the place of an older description, under a number of its own.
pub fn describe_anew(
    store: &Store,
    old: &Described,
    missing: &DeleteBitmap,
    cid: pg_sys::CommandId,
) -> Result<Described, OrochiError> {
    let meta = StripeMeta { stripe_id: metapage::reserve_stripe(store.table()), ..old.meta };
    let new = describe(store, meta, missing, cid)?;
    remove(store, old.tid, cid)?;
    if let Some(bitmap) = old.meta.deleted {
        blob::delete(store, bitmap, cid);
    }
    Ok(new)
}

/// Deletes stripes whose rows are elsewhere now, and tombstones that are not needed any more.
pub fn remove_old(store: &Store, group: &[Described], tombstones: OldTombstones) -> Result<(), OrochiError> {
    let cid = command();
    for described in group {
        remove(store, described.tid, cid)?;
        blob::delete(store, described.meta.blob, cid);
        if let Some(bitmap) = described.meta.deleted {
            blob::delete(store, bitmap, cid);
        }
    }
    tombstones.remove_spent(store, cid)
}

/// Deletes a tuple that nobody but the mover touches.
pub fn remove(store: &Store, at: pg_sys::ItemPointerData, cid: pg_sys::CommandId) -> Result<(), OrochiError> {
    match heap::delete(store.relation(), at, cid, std::ptr::null_mut(), true, false).0 {
        TM_Result::TM_Ok => Ok(()),
        other => Err(OrochiError::Internal(format!(
            "could not replace a stripe of columnar table \"{}\": unexpected heap_delete status {other}",
            store.table().name()
        ))),
    }
}
