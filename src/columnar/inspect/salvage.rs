//! Recovers the readable rows of a corrupted table.

use crate::columnar::read::reader::RowReader;
use crate::columnar::store::key::{KeyRange, RowNumber};
use crate::columnar::store::slot::OwnedColumnarSlot;
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::store::{Store, metapage, row};
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use orochi_encoding::Position;

/// Passes `each` every row visible to the latest snapshot. Unreadable values become NULL, with a warning.
pub fn salvage(store: &Store, mut each: impl FnMut(Slot)) -> Result<(), OrochiError> {
    let snapshot = LatestMvcc::take();
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let slot = unsafe { OwnedColumnarSlot::new(store) };
    for described in stripe::list(store, snapshot.snap())? {
        check_for_interrupts();
        salvage_stripe(store, described, snapshot.snap(), &slot, &mut each);
    }
    let end = metapage::next_block(store.table());
    for (row, at) in row::list(store, KeyRange::blocks(0, end), snapshot.snap()) {
        check_for_interrupts();
        let Some(stored) = store.fetch(at, snapshot.snap()) else { continue };
        match row::put(store, row, stored.pinned.view(), slot.handle()) {
            Ok(()) => each(slot.slot()),
            Err(error) => pgrx::warning!("{error}; skipping the row"),
        }
    }
    Ok(())
}

fn salvage_stripe(
    store: &Store,
    described: StripeDescriptor,
    snapshot: Snap,
    slot: &OwnedColumnarSlot,
    each: &mut impl FnMut(Slot),
) {
    let meta = described.meta;
    let open = match stripe::open_described(store, described) {
        Ok(open) => open,
        Err(error) => return pgrx::warning!("{error}; skipping the stripe's {} rows", meta.row_count),
    };
    let dead = TombstoneSet::of_stripe(store, &meta, snapshot);
    let mut reader = RowReader::for_scan(open.clone(), None).leniently();
    for vector in 0..open.footer().vector_count() {
        let rows = match open.rows(store, vector) {
            Ok(rows) => rows,
            Err(error) => {
                pgrx::warning!("{error}; skipping the rows of vector {vector}");
                continue;
            }
        };
        for (index, number) in (0..rows.len()).filter_map(|index| Some((index, rows.get(index)?))) {
            let at = Position { vector: vector as u32, index: index as u16 };
            if dead.contains(RowNumber(number)) || open.is_deleted(store, at).unwrap_or(false) {
                continue;
            }
            if let Err(error) = reader.fill(store, at, slot.handle()) {
                pgrx::warning!("{error}; skipping the row");
                continue;
            }
            each(slot.slot());
        }
        for error in reader.take_damage() {
            pgrx::warning!("{error}; returning NULL for this column in vector {vector}");
        }
    }
}
