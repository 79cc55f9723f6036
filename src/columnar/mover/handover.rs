//! Hands cold stripes over to a table on another server. Their vectors stay in the object store, and their rows keep their numbers.

use super::rewrite::{command, describe};
use crate::columnar::store::key::{Item, RowNumber, ranges};
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::store::{Store, metapage, tid};
use crate::columnar::stripe::{self, StripeDescriptor, blob};
use crate::columnar::write::write_buffer::writer_error;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::ItemPointerData;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{AlignedBuf, ByteSource, DeleteBitmap, StripeMeta};
use serde::{Deserialize, Serialize};

const TID_BATCH: usize = 100_000;

/// The local part of a cold stripe.
#[derive(Serialize, Deserialize)]
pub struct ColdStripe {
    description: Vec<u8>,
    local_bytes: Vec<u8>,
    deleted: Option<Vec<u8>>,
    pub live_rows: u32,
}

/// Describes a cold stripe, without the rows that are deleted in a snapshot.
pub fn export(store: &Store, described: &StripeDescriptor, snapshot: Snap) -> Result<ColdStripe, OrochiError> {
    let fail = |error| writer_error(store.table(), &error);
    let (meta, open) = (described.meta, stripe::open_described(store, *described)?);
    let mut deleted = open.deleted().cloned().map_or_else(|| DeleteBitmap::new(meta.row_count), Ok).map_err(fail)?;
    for row in TombstoneSet::of_stripe(store, &meta, snapshot).rows() {
        if let Some(at) = open.find(store, row)? {
            deleted.insert(open.footer().ordinal(at).map_err(fail)?).map_err(fail)?;
        }
    }
    let mut bytes = AlignedBuf::new();
    let read = open.source(store).read(meta.len() - meta.blob.len, meta.blob.len as usize, &mut bytes);
    read.map_err(|error| error.at(&store.table().name(), &format!("stripe {}", meta.stripe_id)))?;
    Ok(ColdStripe {
        description: meta.encode().map_err(fail)?.to_vec(),
        local_bytes: bytes.as_slice().to_vec(),
        deleted: (deleted.count() > 0).then(|| deleted.encode()).transpose().map_err(fail)?,
        live_rows: meta.row_count - deleted.count(),
    })
}

/// Adds a stripe to a table with the same column layout, which has no indexes, and no rows other than imported ones.
pub fn import(table: Rel, stripe: &ColdStripe) -> Result<(), OrochiError> {
    let fail = |error: &dyn std::fmt::Display| OrochiError::Corrupted {
        relation: table.name(),
        what: format!("imported stripe: {error}"),
    };
    let meta = StripeMeta::parse(&stripe.description).map_err(|error| fail(&error))?;
    let deleted = match &stripe.deleted {
        Some(bytes) => DeleteBitmap::parse(bytes, meta.row_count).map_err(|error| fail(&error))?,
        None => DeleteBitmap::new(meta.row_count).map_err(|error| fail(&error))?,
    };
    let (store, cid) = (Store::open_for_write(table), command());
    metapage::reserve_blocks(table, (RowNumber(meta.last_row).block() + 1).saturating_sub(metapage::next_block(table)));
    let blob = blob::write(&store, std::slice::from_ref(&stripe.local_bytes), cid);
    describe(&store, StripeMeta { stripe_id: metapage::reserve_stripe(table), blob, ..meta }, &deleted, cid).map(drop)
}

/// Passes `each` the TIDs of the rows outside cold stripes, in batches. Some may have tombstones.
pub fn other_rows(
    store: &Store,
    snapshot: Snap,
    mut each: impl FnMut(&[ItemPointerData]) -> Result<(), OrochiError>,
) -> Result<(), OrochiError> {
    let mut tids = Vec::new();
    let mut add = |row| {
        tids.push(tid::to_tid(row).raw());
        if tids.len() < TID_BATCH { Ok(()) } else { each(&std::mem::take(&mut tids)) }
    };
    for described in stripe::list(store, snapshot)?.into_iter().filter(|described| described.meta.cold.is_none()) {
        let open = stripe::open_described(store, described)?;
        open.each_row(store, |row, at| if open.is_deleted(store, at)? { Ok(()) } else { add(row) })?;
    }
    let mut items = store.scan(ranges::blocks(0, metapage::next_block(store.table())), snapshot);
    while let Some(item) = items.next_visible().map(|stored| stored.item) {
        if let Item::Row { row, part: 0 } = item {
            add(row)?;
        }
    }
    each(&tids)
}
