//! Row store rows: tuple images split into fragments.

use super::Store;
use super::key::{Item, KeyRange, MAX_PARTS, RowNumber, ranges};
use super::relation::VisibleTuple;
use super::tombstones::TombstoneSet;
use crate::columnar::store::slot::ColumnarSlot;
use crate::pg::access::tid::Tid;
use crate::pg::access::tuple::View;
use crate::pg::access::{heap, page};
use crate::pg::error::OrochiError;
use crate::pg::executor::values::{complete, tuple_from_image};
use crate::pg::pg_sys;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::snapshot::Snap;

/// Longest part of a row image.
const PART: usize = 8_000;

/// How the first fragment of a new row is inserted.
pub enum First {
    Insert,
    /// Speculatively, with this token.
    Speculate(u32),
}

/// The first fragment of an image: a four-byte fragment count and up to [`PART`] bytes.
///
/// The count tells a reader whether more fragments follow.
pub fn first_part(image: &[u8]) -> Vec<u8> {
    let parts = image.len().div_ceil(PART).max(1) as u32;
    let head = &image[..image.len().min(PART)];
    let mut payload = Vec::with_capacity(4 + head.len());
    payload.extend_from_slice(&parts.to_le_bytes());
    payload.extend_from_slice(head);
    payload
}

/// Inserts the parts after the first.
pub fn insert_rest(store: &Store, row: RowNumber, image: &[u8], cid: Cid) {
    for (i, part) in image.chunks(PART).enumerate().skip(1) {
        if i as u32 >= MAX_PARTS {
            OrochiError::Exhausted { relation: store.table().name(), what: "fragments per row" }.raise();
        }
        store.insert(Item::Row { row, part: i as u32 }.key(), part, cid);
    }
}

/// Inserts a row; returns the TID of its first part in the storage relation.
pub fn insert(store: &Store, row: RowNumber, image: &[u8], cid: Cid, first: First) -> Tid {
    insert_rest(store, row, image, cid);
    let key = Item::Row { row, part: 0 }.key();
    let payload = first_part(image);
    match first {
        First::Insert => store.insert(key, &payload, cid),
        First::Speculate(token) => store.insert_speculative(key, &payload, cid, token),
    }
}

/// Number of parts of the row whose first part this is.
#[inline]
pub fn part_count(first: View<'_>) -> u32 {
    first.payload().first_chunk::<4>().map_or(1, |n| u32::from_le_bytes(*n))
}

/// Deletes the parts after the first, after the first one was deleted or superseded by us.
pub fn delete_rest(store: &Store, row: RowNumber, cid: Cid) {
    let mut items = store.scan(ranges::row(row), Snap::latest());
    while let Some(stored) = items.next_visible() {
        if let Item::Row { part: 1.., .. } = stored.item {
            heap::delete(store.relation(), stored.pinned.tid(), cid, None, true, false);
        }
    }
}

/// The numbers and storage TIDs of the visible rows in a range, in ascending order.
///
/// Rows with tombstones are omitted: an old snapshot still sees a moved row here, and its own transaction may have
/// deleted it from the stripe.
pub fn list(store: &Store, range: KeyRange, snapshot: Snap) -> Vec<(RowNumber, Tid)> {
    list_among(store, range, None, snapshot)
}

/// The same among some of the range's TIDs, in key order, if they are given.
pub fn list_among(store: &Store, range: KeyRange, tids: Option<&[Tid]>, snapshot: Snap) -> Vec<(RowNumber, Tid)> {
    let mut rows: Vec<(RowNumber, Tid)> = Vec::new();
    let mut any_moved = false;
    let add = |seen: VisibleTuple<'_>| {
        if let Item::Row { row, part: 0 } = seen.item {
            any_moved |= seen.tuple.has_deleter();
            rows.push((row, seen.tid));
        }
        true
    };
    match tids.zip(page::Reader::new(store.relation(), snapshot)) {
        Some((tids, mut pages)) => _ = store.visit_tids(&range, tids, &mut pages, add),
        None => store.visit_while(range, snapshot, add),
    }
    if any_moved && let (Some((first, _)), Some((last, _))) = (rows.first().copied(), rows.last().copied()) {
        let dead = TombstoneSet::load(store, first, last, snapshot);
        rows.retain(|(row, _)| !dead.contains(*row));
    }
    rows
}

/// The error for an incomplete row.
pub fn corrupted(store: &Store, row: RowNumber) -> OrochiError {
    OrochiError::Corrupted {
        relation: store.table().name(),
        what: format!("row ({},{}) in the row store is incomplete", row.block(), row.offset()),
    }
}

/// Forms the heap tuple of a row, palloc'd in the current context, with the row number as its TID.
pub fn tuple(store: &Store, row: RowNumber, first: View<'_>) -> Result<pg_sys::HeapTuple, OrochiError> {
    let made = with_image(store, row, first, |image| {
        tuple_from_image(image.len(), |into| into.copy_from_slice(image), first.header(), store.table())
    })?;
    let tuple = made.ok_or_else(|| corrupted(store, row))?;
    // SAFETY: `tuple_from_image` has just allocated the tuple, and nothing else refers to it.
    unsafe { (*tuple).t_self = super::tid::to_tid(row).raw() };
    Ok(tuple)
}

/// Puts a row into a slot, which then owns it.
///
/// Columns added since the row was written are filled from the slot's descriptor: while a table is rewritten, the table's
/// own has lost their values.
pub fn put(store: &Store, row: RowNumber, first: View<'_>, slot: ColumnarSlot) -> Result<(), OrochiError> {
    // SAFETY: the tuple is a row of the slot's table, and is allocated as one chunk in the slot's context.
    unsafe {
        let form = || tuple(store, row, first).map(|short| complete(short, slot.slot().tts_tupleDescriptor));
        slot.store_tuple(slot.slot().context().run(form)?);
    }
    Ok(())
}

/// Calls `read` with a row's image, given its first fragment.
#[inline]
pub fn with_image<T>(
    store: &Store,
    row: RowNumber,
    first: View<'_>,
    read: impl FnOnce(&[u8]) -> T,
) -> Result<T, OrochiError> {
    let payload = first.payload().get(4..).ok_or_else(|| corrupted(store, row))?;
    let collected;
    let image = match part_count(first) {
        ..=1 => payload,
        parts => {
            collected = collect(store, row, payload, parts)?;
            &collected
        }
    };
    // With a single call, the compiler inlines `read`.
    Ok(read(image))
}

/// The whole image of a row of several parts.
fn collect(store: &Store, row: RowNumber, head: &[u8], parts: u32) -> Result<Vec<u8>, OrochiError> {
    let mut image = Vec::new();
    let wanted = (parts as usize).saturating_mul(PART);
    image.try_reserve(wanted).map_err(|_| OrochiError::OutOfMemory {
        detail: format!("Failed to allocate {wanted} bytes to reassemble a row."),
    })?;
    image.extend_from_slice(head);
    let mut next = 1;
    // Fragments are not versioned, so any tuple with the key belongs to the row.
    let mut items = store.scan(ranges::row(row), Snap::any());
    while let Some(stored) = items.next_any() {
        if let Item::Row { part, .. } = stored.item
            && part == next
        {
            image.extend_from_slice(stored.pinned.payload());
            next += 1;
        }
    }
    if next == parts { Ok(image) } else { Err(corrupted(store, row)) }
}
