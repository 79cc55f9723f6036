//! Rewrites stripes without their dead rows.

use super::builder;
use super::old_tombstones::OldTombstones;
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::{OwnedColumnarSlot, TableSlot};
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe::{self, OpenStripe, StripeDescriptor, blob};
use crate::columnar::write::write_buffer;
use crate::pg::access::heap::{self, TM_Result};
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;
use crate::pg::server;
use crate::pg::server::process::yield_cpu_at;
use crate::pg::transaction::ids::{Cid, Xid};
use crate::pg::transaction::snapshot::LatestMvcc;
use orochi_encoding::{DeleteBitmap, Position, StripeMeta};
use std::rc::Rc;

/// A row's number, the index of its stripe in the group, and its position there.
type RowAt = (u64, usize, Position);

/// A new snapshot that also sees everything this transaction has written.
pub fn fresh_snapshot() -> LatestMvcc {
    server::next_command();
    LatestMvcc::take()
}

/// Starts a new command, because a command cannot delete its own tuples.
pub fn command() -> Cid {
    server::next_command();
    Cid::for_write()
}

/// Rewrites some stripes as one.
pub fn into_one(store: &Store, group: &[StripeDescriptor], snapshot: &LatestMvcc) -> Result<(), OrochiError> {
    let fail = |error| write_buffer::writer_error(store.table(), &error);
    let mut builder = builder(store.table())?;
    let any_order = builder.sorts();
    let dropped = for_each_row(store, group, snapshot, any_order, |row, slot| builder.push(row, slot).map_err(fail))?;
    if builder.rows() > 0 {
        stripe::write(store, &builder.finish().map_err(fail)?.finished, command());
    }
    remove_old(store, group, dropped)
}

/// Passes `each` the live rows of some stripes, by row number unless `any_order`. Returns the tombstones, with the dropped rows recorded.
pub fn for_each_row(
    store: &Store,
    group: &[StripeDescriptor],
    snapshot: &LatestMvcc,
    any_order: bool,
    mut each: impl FnMut(u64, TableSlot) -> Result<(), OrochiError>,
) -> Result<OldTombstones, OrochiError> {
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let (mut dropped, slot) = (OldTombstones::default(), unsafe { OwnedColumnarSlot::new(store) });
    // Without an order, only one stripe's row positions are in memory at a time.
    for stripes in group.chunks(if any_order { 1 } else { group.len().max(1) }) {
        let (mut readers, mut rows, mut tombstones) = (Vec::new(), Vec::new(), Vec::new());
        for (i, described) in stripes.iter().enumerate() {
            tombstones.push(dropped.load(store, described, snapshot));
            let stripe = stripe::open_described(store, *described)?;
            list_rows(store, &stripe, i, &mut rows)?;
            // Row number order means random access in a sorted stripe.
            let near = any_order || stripe.footer().is_increasing();
            readers.push(if near { RowReader::for_scan(stripe, None) } else { RowReader::new(stripe) });
        }
        if !any_order {
            rows.sort_unstable_by_key(|(row, _, _)| *row);
        }
        for (step, (row, reader, at)) in rows.into_iter().enumerate() {
            yield_cpu_at(step);
            if tombstones[reader].contains(RowNumber(row)) {
                dropped.mark_dropped(RowNumber(row));
                continue;
            }
            readers[reader].fill(store, at, slot.handle())?;
            each(row, *slot)?;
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

/// Inserts the descriptor of a written blob, with a delete bitmap of the missing rows.
pub fn describe(
    store: &Store,
    mut meta: StripeMeta,
    missing: &DeleteBitmap,
    cid: Cid,
) -> Result<StripeDescriptor, OrochiError> {
    (meta.deleted, meta.deleted_count) = (None, missing.count());
    if missing.count() > 0 {
        let encoded = missing.encode().map_err(|error| write_buffer::writer_error(store.table(), &error))?;
        meta.deleted = Some(blob::write(store, &[encoded], cid));
    }
    let tid = stripe::insert_meta(store, &meta, cid);
    Ok(StripeDescriptor { meta, xmin: Xid::INVALID, tid })
}

/// Replaces a descriptor with one that has a new stripe id and delete bitmap.
pub fn replace_descriptor(
    store: &Store,
    old: &StripeDescriptor,
    missing: &DeleteBitmap,
    cid: Cid,
) -> Result<StripeDescriptor, OrochiError> {
    let meta = StripeMeta { stripe_id: metapage::reserve_stripe(store.table()), ..old.meta };
    let new = describe(store, meta, missing, cid)?;
    remove(store, old.tid, cid)?;
    if let Some(bitmap) = old.meta.deleted {
        blob::delete(store, bitmap, cid);
    }
    Ok(new)
}

/// Deletes rewritten stripes and their obsolete tombstones.
pub fn remove_old(store: &Store, group: &[StripeDescriptor], tombstones: OldTombstones) -> Result<(), OrochiError> {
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

/// Deletes a tuple that only the mover modifies.
pub fn remove(store: &Store, at: Tid, cid: Cid) -> Result<(), OrochiError> {
    match heap::delete(store.relation(), at, cid, None, true, false).0 {
        TM_Result::TM_Ok => Ok(()),
        other => Err(OrochiError::Internal(format!(
            "could not replace a stripe of columnar table \"{}\": unexpected heap_delete status {other}",
            store.table().name()
        ))),
    }
}
