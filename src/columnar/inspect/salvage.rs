//! Recovers the readable rows of a corrupted table.

use super::survey::{self, Survey, tolerating_damage};
use super::{index_check, orphans};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::key::{Item, RowNumber};
use crate::columnar::store::row_set::RowSet;
use crate::columnar::store::slot::OwnedColumnarSlot;
use crate::columnar::store::tombstones::TombstoneSet;
use crate::columnar::store::{Store, metapage, row};
use crate::columnar::stripe;
use crate::columnar::stripe::blob::ReadError;
use crate::columnar::stripe::pieces::Pieces;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrRaise;
use crate::pg::executor::Slot;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{BlobRef, DeleteBitmap, Position, StripeMeta};

/// A delete bitmap takes at most this many bytes, and a bit per row.
const BITMAP_OVERHEAD: u64 = 32;

/// Passes `each` every row visible to the latest snapshot, and warns of all damage. Unreadable values become NULL.
pub fn salvage(store: &Store, each: impl FnMut(Slot)) {
    // The metapage is not needed, but an unknown format must be refused.
    let metapage_problem = tolerating_damage(|| metapage::read(store.table())).err();
    let snapshot = survey::snapshot();
    let mut survey = Survey::take(store, snapshot.snap());
    for problem in
        metapage_problem.iter().chain(&survey.problems).chain(&index_check::problems(store, &survey, snapshot.snap()))
    {
        pgrx::warning!("{problem}");
    }
    // SAFETY: the slot gets only rows of this table, and each is read before its reader moves on.
    let slot = unsafe { OwnedColumnarSlot::new(store) };
    let dead = std::mem::take(&mut survey.tombstones).into();
    let mut salvage = Salvage { store, survey: &survey, dead, returned: RowSet::default(), slot, each };
    for meta in &survey.stripes {
        let deleted = meta.deleted.and_then(|blob| {
            let bitmap = stripe::read_bitmap(store, &salvage.pieces(blob), meta.row_count);
            let bitmap = bitmap.map_err(|error| stripe::read_error(store, meta, ", delete bitmap", error));
            bitmap
                .inspect_err(|error| pgrx::warning!("{error}; returning up to {} deleted rows", meta.deleted_count))
                .ok()
        });
        salvage.stripe(*meta, deleted.as_ref());
    }
    salvage.row_store(snapshot.snap());
    salvage.orphans();
}

struct Salvage<'a, F> {
    store: &'a Store<'a>,
    survey: &'a Survey,
    dead: TombstoneSet,
    /// Without its delete bitmap, a stripe can repeat rows that the mover has left elsewhere. It takes a bit per row.
    returned: RowSet,
    slot: OwnedColumnarSlot,
    each: F,
}

impl<F: FnMut(Slot)> Salvage<'_, F> {
    fn pieces(&self, blob: BlobRef) -> Pieces {
        self.survey.repaired_pieces(self.store, blob)
    }

    /// Returns the row that was read into the slot, unless it is deleted or a duplicate.
    fn emit(&mut self, row: RowNumber, read: Result<(), String>) {
        if self.dead.contains(row) || self.returned.contains(row) {
            return;
        }
        if let Err(problem) = read {
            return pgrx::warning!("{problem}; skipping the row");
        }
        self.returned
            .insert(row)
            .map_err(|error| ReadError::from(error).at(&self.store.table().name(), "row numbers"))
            .or_raise();
        (self.each)(self.slot.slot());
    }

    fn row_store(&mut self, snapshot: Snap) {
        let (store, slot) = (self.store, self.slot.handle());
        for stored in self.survey.row_pages.iter().flat_map(|block| survey::tuples(store, *block, snapshot)) {
            let (Item::Row { row, part: 0 }, first) = (stored.item, stored.pinned.view()) else { continue };
            let put = || row::put(store, row, first, slot);
            // Further fragments are found through the index.
            let read = if row::part_count(first) > 1 {
                tolerating_damage(|| put().or_raise())
            } else {
                put().map_err(|error| error.to_string())
            };
            self.emit(row, read);
        }
    }

    /// Reads the stripes whose descriptors are lost.
    fn orphans(&mut self) {
        let (mut stripes, mut others) = (Vec::new(), Vec::new());
        for blob in self.survey.orphans() {
            check_for_interrupts();
            match orphans::rebuild_descriptor(self.store, &self.pieces(blob)) {
                Some(meta) => stripes.push(meta),
                None => others.push(blob),
            }
        }
        // Only the descriptor links a delete bitmap to its stripe, so a single pair is all that can be matched.
        if let ([meta], [blob]) = (&stripes[..], &others[..])
            && blob.len <= u64::from(meta.row_count) / 8 + BITMAP_OVERHEAD
            && let Ok(deleted) = stripe::read_bitmap(self.store, &self.pieces(*blob), meta.row_count)
        {
            pgrx::warning!("{}; returning those that are not deleted", orphans::problem(meta.blob, Some(meta)));
            return self.stripe(*meta, Some(&deleted));
        }
        for meta in stripes {
            pgrx::warning!(
                "{}; returning them, though some may have been deleted",
                orphans::problem(meta.blob, Some(&meta))
            );
            self.stripe(meta, None);
        }
        for blob in others {
            pgrx::warning!("{}; skipping it", orphans::problem(blob, None));
        }
    }

    fn stripe(&mut self, meta: StripeMeta, deleted: Option<&DeleteBitmap>) {
        let pieces = self.pieces(meta.blob);
        if pieces.rebuilt.is_some() {
            pgrx::warning!("stripe {} has lost a page; rebuilding it from the parity", meta.stripe_id);
        }
        let open = match stripe::open_surveyed(self.store, meta, pieces) {
            Ok(open) => open,
            Err(error) => return pgrx::warning!("{error}; skipping the stripe's {} rows", meta.row_count),
        };
        let is_deleted = |at| {
            deleted.zip(open.footer().ordinal(at).ok()).is_some_and(|(deleted, ordinal)| deleted.contains(ordinal))
        };
        let mut reader = RowReader::for_scan(open.clone(), None).leniently();
        for vector in 0..open.footer().vector_count() {
            check_for_interrupts();
            let rows = match open.rows(self.store, vector) {
                Ok(rows) => rows,
                Err(error) => {
                    pgrx::warning!("{error}; skipping the rows of vector {vector}");
                    continue;
                }
            };
            for (index, number) in (0..rows.len()).filter_map(|index| Some((index, rows.get(index)?))) {
                let at = Position { vector: vector as u32, index: index as u16 };
                if !is_deleted(at) {
                    let read = reader.fill(self.store, at, self.slot.handle());
                    self.emit(RowNumber(number), read.map_err(|error| error.to_string()));
                }
            }
            for error in reader.take_damage() {
                pgrx::warning!("{error}; returning NULL for this column in vector {vector}");
            }
        }
    }
}
