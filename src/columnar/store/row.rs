//! Row store rows: tuple images split into fragments.

use super::key::{Item, KeyRange, MAX_PARTS, RowNumber};
use super::tombstones::TombstoneSet;
use super::{Store, slot};
use crate::pg::access::heap;
use crate::pg::access::tuple::View;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::{complete, tuple_from_image};
use crate::pg::pg_sys;
use crate::pg::transaction::snapshot::Snap;

/// Longest part of a row image.
const PART: usize = 8_000;

/// What happens to the first part of a new row.
pub enum First {
    /// Inserted.
    Insert,
    /// Inserted on probation, with this token.
    Speculate(u32),
}

/// The first part of an image: a continuation flag byte and up to [`PART`] bytes.
///
/// The flag is the number of parts, so that a reader of the first part knows whether to look for more.
pub fn first_part(image: &[u8]) -> Vec<u8> {
    let parts = image.len().div_ceil(PART).max(1) as u32;
    let head = &image[..image.len().min(PART)];
    let mut payload = Vec::with_capacity(4 + head.len());
    payload.extend_from_slice(&parts.to_le_bytes());
    payload.extend_from_slice(head);
    payload
}

/// Inserts the parts after the first.
pub fn insert_rest(store: &Store, row: RowNumber, image: &[u8], cid: pg_sys::CommandId) {
    for (i, part) in image.chunks(PART).enumerate().skip(1) {
        if i as u32 >= MAX_PARTS {
            OrochiError::Exhausted { relation: store.table().name(), what: "fragments per row" }.raise();
        }
        store.insert(Item::Row { row, part: i as u32 }.key(), part, cid, 0);
    }
}

/// Inserts a row; returns the TID of its first part in the storage relation.
pub fn insert(
    store: &Store,
    row: RowNumber,
    image: &[u8],
    cid: pg_sys::CommandId,
    first: First,
) -> pg_sys::ItemPointerData {
    insert_rest(store, row, image, cid);
    let key = Item::Row { row, part: 0 }.key();
    let payload = first_part(image);
    match first {
        First::Insert => store.insert(key, &payload, cid, 0),
        First::Speculate(token) => store.insert_speculative(key, &payload, cid, token),
    }
}

/// Number of parts of the row whose first part this is.
pub fn part_count(first: View<'_>) -> u32 {
    first.payload().first_chunk::<4>().map_or(1, |n| u32::from_le_bytes(*n))
}

/// Deletes the parts after the first, after the first one was deleted or superseded by us.
pub fn delete_rest(store: &Store, row: RowNumber, cid: pg_sys::CommandId) {
    let mut items = store.scan(KeyRange::row(row), Snap::latest());
    while let Some(stored) = items.next_visible() {
        if let Item::Row { part: 1.., .. } = stored.item {
            heap::delete(store.relation(), stored.pinned.tid(), cid, std::ptr::null_mut(), true, false);
        }
    }
}

/// Numbers and places of the row-store rows of a range that a snapshot sees, in ascending order.
///
/// A marked row is left out: an old snapshot sees a row here although the mover has moved it since, and its own transaction
/// may then have deleted it from the stripe.
pub fn list(store: &Store, range: KeyRange, snapshot: Snap) -> Vec<(RowNumber, pg_sys::ItemPointerData)> {
    let mut rows: Vec<(RowNumber, pg_sys::ItemPointerData)> = Vec::new();
    let mut any_moved = false;
    store.for_each_visible(range, snapshot, |seen| {
        if let Item::Row { row, part: 0 } = seen.item {
            any_moved |= seen.tuple.has_deleter();
            rows.push((row, seen.tid));
        }
    });
    if any_moved && let (Some((first, _)), Some((last, _))) = (rows.first().copied(), rows.last().copied()) {
        let dead = TombstoneSet::load(store, first, last, snapshot);
        rows.retain(|(row, _)| !dead.contains(*row));
    }
    rows
}

/// What is said of a row that is not whole.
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
    // SAFETY: the tuple was just made.
    unsafe { (*tuple).t_self = super::tid::to_tid(row) };
    Ok(tuple)
}

/// Puts a row into a slot, which then owns it.
///
/// Columns added since the row was written are filled from the slot's descriptor: while a table is rewritten, the table's
/// own has lost their values.
///
/// # Safety
/// `slot` must be one of ours, of the table's row type.
pub unsafe fn put(
    store: &Store,
    row: RowNumber,
    first: View<'_>,
    slot: *mut pg_sys::TupleTableSlot,
) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise; the tuple is made in the slot's own context.
    unsafe {
        let old = pg_sys::MemoryContextSwitchTo((*slot).tts_mcxt);
        let whole = tuple(store, row, first).map(|short| complete(short, (*slot).tts_tupleDescriptor));
        pg_sys::MemoryContextSwitchTo(old);
        slot::store_tuple(slot, whole?);
    }
    Ok(())
}

/// Hands the image of a row on, whose first part this is.
#[inline]
pub fn with_image<T>(
    store: &Store,
    row: RowNumber,
    first: View<'_>,
    use_it: impl FnOnce(&[u8]) -> T,
) -> Result<T, OrochiError> {
    let payload = first.payload().get(4..).ok_or_else(|| corrupted(store, row))?;
    Ok(match part_count(first) {
        ..=1 => use_it(payload),
        parts => use_it(&collect(store, row, payload, parts)?),
    })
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
    // Parts have no versions of their own: whatever has the key belongs to the row.
    let mut items = store.scan(KeyRange::row(row), Snap::any());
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
