//! Finding a row by its number under any kind of snapshot (docs/internals/storage.md, "Visibility").

use super::snapshot_stripes::{ListLookup, SnapshotStripes};
use super::superseded;
use crate::columnar::store::key::{Item, KeyRange, RowNumber, block_start, ranges};
use crate::columnar::store::{Store, Stored, activity, metapage, row, tombstones};
use crate::columnar::stripe::{self, OpenStripe};
use crate::columnar::write::write_buffer;
use crate::pg::access::relation::NumberingLock;
use crate::pg::access::tuple::VacuumState;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::snapshot::{DirtySnapshot, Kind, Snap};
use orochi_encoding::{Position, StripeMeta};
use std::ops::RangeInclusive;
use std::rc::Rc;

/// Where a row is.
pub enum Found {
    /// In the row store; its tuple, palloc'd in the current context.
    Row(pg_sys::HeapTuple),
    /// In a stripe.
    Stripe(Rc<OpenStripe>, Position),
    /// In the write buffer of an in-progress transaction, which the dirty snapshot reports.
    Reserved,
}

/// The row store entry and tombstones of one row number.
struct RowEntries {
    row: Option<Stored>,
    /// A row that the snapshot does not see, and that is in no stripe.
    gone: bool,
    /// A tombstone that the metadata snapshot sees. It also counts against a row of the row store: an old snapshot sees the row there
    /// although the mover has moved it since, and its own transaction may then have deleted it from the stripe.
    dead: bool,
    /// In-progress deleter of the stripe row, for dirty snapshots.
    deleter: Option<Xid>,
}

/// Finds a visible row version. A dirty snapshot receives its in-progress inserter and deleter.
pub fn find(store: &Store, row: RowNumber, snapshot: Snap) -> Option<Found> {
    let kind = snapshot.kind();
    write_buffer::flush_for_row(store.table(), row);
    let known = read_entries(store, row, snapshot, kind);
    if known.dead && kind != Kind::Any {
        return None;
    }
    if let Some(first) = &known.row {
        if kind == Kind::Any {
            return find_anywhere(store, row, first);
        }
        return Some(Found::Row(row::tuple(store, row, first.pinned.view()).or_raise()));
    }
    if known.gone {
        if kind == Kind::Dirty {
            snapshot.report_dirty(Xid::INVALID, Xid::INVALID);
        }
        return None;
    }
    let found = match kind {
        Kind::Dirty => find_dirty(store, row, snapshot)?,
        _ => {
            let (stripe, at) = stripe::find_row(store, row, snapshot.for_metadata()).or_raise()?;
            Found::Stripe(stripe, at)
        }
    };
    if let Some(deleter) = known.deleter {
        snapshot.report_dirty(Xid::INVALID, deleter);
    }
    Some(found)
}

/// Like [`find`], for a scan that looks up many rows and has already flushed this one.
pub fn find_among(store: &Store, row: RowNumber, snapshot: Snap, stripes: &mut SnapshotStripes) -> Option<Found> {
    match stripes.find(store, row, snapshot).or_raise() {
        ListLookup::Unknown => find(store, row, snapshot),
        // A snapshot that sees the row in a stripe does not see it in the row store.
        ListLookup::At(stripe, at) => Some(Found::Stripe(stripe, at)),
        ListLookup::Dead => None,
        ListLookup::Nowhere => find_in_row_store(store, row, snapshot),
    }
}

/// Finds a row that has a tuple in the row store. If that is dead, the row may have been moved and its fragments vacuumed.
fn find_anywhere(store: &Store, row: RowNumber, first: &Stored) -> Option<Found> {
    let alive = || store.fetch(first.pinned.tid(), Snap::latest()).is_some_and(|stored| stored.visible());
    if first.pinned.is_ours() || alive() {
        return Some(Found::Row(row::tuple(store, row, first.pinned.view()).or_raise()));
    }
    match stripe::find_row(store, row, Snap::latest()).or_raise() {
        Some((stripe, at)) => Some(Found::Stripe(stripe, at)),
        None => row::tuple(store, row, first.pinned.view()).ok().map(Found::Row),
    }
}

fn find_in_row_store(store: &Store, row: RowNumber, snapshot: Snap) -> Option<Found> {
    let known = read_entries(store, row, snapshot, Kind::Mvcc);
    let first = known.row.filter(|_| !known.dead)?;
    Some(Found::Row(row::tuple(store, row, first.pinned.view()).or_raise()))
}

/// True if the row cannot have been moved, which saves the stripe lookup. A loop that updates one row revisits all its
/// versions through the indexes until the transaction ends.
fn stays_in_row_store(store: &Store, row: RowNumber, stored: &Stored) -> bool {
    let ours = stored.pinned.is_ours() && !activity::has_moved();
    if ours {
        store.note_in_progress(row);
    }
    ours || stored.pinned.never_moved()
}

fn read_entries(store: &Store, row: RowNumber, snapshot: Snap, kind: Kind) -> RowEntries {
    let mut known = RowEntries { row: None, gone: false, dead: false, deleter: None };
    let mut items = store.scan_row(row, snapshot);
    while let Some(stored) = items.next_any() {
        match stored.item {
            Item::Row { part: 0, .. } if stored.visible() || kind == Kind::Any => {
                // A dirty snapshot's fields now describe this tuple, so it must not be used for another.
                let may_be_dead = kind == Kind::Mvcc && stored.pinned.view().has_deleter();
                known.row = Some(stored);
                if !may_be_dead {
                    return known;
                }
            }
            Item::Row { row, part: 0 } => {
                known.gone |= stays_in_row_store(store, row, &stored);
                if known.gone {
                    superseded::record(store, row, &stored);
                    return known;
                }
            }
            _ if tombstones::is_on(store, &stored, row) => match kind {
                Kind::Mvcc => known.dead |= stored.visible(),
                Kind::Dirty => {
                    let mut dirty = DirtySnapshot::new();
                    if store.fetch(stored.pinned.tid(), dirty.snap()).is_some_and(|s| s.visible()) {
                        match dirty.inserter() {
                            Some(xid) => known.deleter = Some(xid),
                            None => known.dead = true,
                        }
                    }
                }
                _ => {
                    let latest = store.fetch(stored.pinned.tid(), Snap::latest());
                    known.dead |= latest.is_some_and(|s| s.visible());
                }
            },
            _ => {}
        }
    }
    known
}

/// Finds a stripe row for a dirty snapshot, reporting an in-progress stripe or reservation that covers it.
///
/// A transaction may commit between the read of committed stripes and that of its reservation. Committed stripes are
/// therefore read again before a row counts as missing.
fn find_dirty(store: &Store, row: RowNumber, snapshot: Snap) -> Option<Found> {
    let committed = || {
        snapshot.report_dirty(Xid::INVALID, Xid::INVALID);
        let found = stripe::find_row(store, row, Snap::latest()).or_raise();
        found.map(|(stripe, at)| Found::Stripe(stripe, at))
    };
    let in_progress = || {
        let (found, inserter) = find_in_progress(store, row)?;
        snapshot.report_dirty(inserter.unwrap_or(Xid::INVALID), Xid::INVALID);
        Some(found)
    };
    committed().or_else(in_progress).or_else(committed)
}

/// Finds a row in the write buffer or stripe of an in-progress transaction, which it also returns, or in a newly committed stripe.
fn find_in_progress(store: &Store, row: RowNumber) -> Option<(Found, Option<Xid>)> {
    for (meta, inserter) in dirty_stripes(store, row) {
        if meta.open {
            if inserter.is_some() {
                return Some((Found::Reserved, inserter));
            }
            continue;
        }
        let stripe = stripe::open(store, meta).or_raise();
        if let Some(at) = stripe.find(store, row).or_raise() {
            return Some((Found::Stripe(stripe, at), inserter));
        }
    }
    None
}

/// Stripes and reservations whose interval has the row, committed or in progress, each with its inserter if that is in progress.
fn dirty_stripes(store: &Store, row: RowNumber) -> Vec<(StripeMeta, Option<Xid>)> {
    let mut found = all_dirty_stripes(store, ranges::stripes_covering(row.block()));
    found.retain(|(meta, _)| meta.contains(row.0));
    found
}

/// Rows that may appear in stripes after some moment, although they were neither in the row store nor in a stripe then.
pub struct PendingRows {
    /// Rows from here on were numbered later.
    end: RowNumber,
    /// Intervals of transactions that were in progress.
    in_progress: Vec<RangeInclusive<u64>>,
}

impl PendingRows {
    /// A later listing of the stripes includes those of all transactions that are no longer in progress.
    pub fn read(store: &Store) -> Self {
        let next_block = {
            let _numbering = NumberingLock::take(store.table());
            metapage::next_block(store.table())
        };
        Self::before(store, next_block)
    }

    /// Without the lock, for rows that already have index entries, and therefore reservations.
    pub fn of_indexed(store: &Store) -> Self {
        Self::before(store, metapage::next_block(store.table()))
    }

    fn before(store: &Store, next_block: u32) -> Self {
        Self { end: block_start(next_block), in_progress: intervals_in_progress(store, next_block) }
    }

    /// Whether the row is one of them.
    pub fn has(&self, row: RowNumber) -> bool {
        row >= self.end || self.in_progress.iter().any(|interval| interval.contains(&row.0))
    }
}

/// Intervals of the stripes and reservations of transactions in progress. `next_block` is where the row numbers end.
fn intervals_in_progress(store: &Store, next_block: u32) -> Vec<RangeInclusive<u64>> {
    let dirty = all_dirty_stripes(store, ranges::all_stripes(next_block)).into_iter();
    dirty.filter(|(_, inserter)| inserter.is_some()).map(|(meta, _)| meta.first_row..=meta.last_row).collect()
}

/// Committed and in-progress stripes and reservations in some key ranges. The result is not a consistent snapshot.
fn all_dirty_stripes(store: &Store, ranges: impl IntoIterator<Item = KeyRange>) -> Vec<(StripeMeta, Option<Xid>)> {
    let mut dirty = DirtySnapshot::new();
    let mut found = Vec::new();
    for range in ranges {
        let mut items = store.scan(range, Snap::any());
        while let Some(stored) = items.next_any() {
            let Some(seen) = store.fetch(stored.pinned.tid(), dirty.snap()).filter(Stored::visible) else { continue };
            let meta = stripe::parse_meta(store, &seen).or_raise();
            found.push((meta, dirty.inserter()));
        }
    }
    found
}

/// True if the snapshot sees the row version.
pub fn sees(store: &Store, row: RowNumber, snapshot: Snap) -> bool {
    match find(store, row, snapshot) {
        Some(Found::Row(tuple)) => {
            // SAFETY: `find` allocated the tuple as one chunk, and nothing else refers to it.
            unsafe { pg_sys::pfree(tuple.cast()) };
            true
        }
        other => other.is_some(),
    }
}

/// True if the latest committed state, or our own transaction, has the row in a stripe, deleted or not.
pub fn in_stripe_now(store: &Store, row: RowNumber) -> bool {
    write_buffer::flush_for_row(store.table(), row);
    stripe::find_row(store, row, Snap::latest()).or_raise().is_some()
}

/// As [`dead_to_all`], for a scan that has just looked the row up among some stripes.
pub fn dead_to_all_among(
    store: &Store,
    row: RowNumber,
    horizon: Horizon,
    stripes: &mut SnapshotStripes,
) -> Option<Xid> {
    dead_to_all(store, row, horizon, || match stripes.may_have(store, row).or_raise() {
        Some(may_have) => may_have,
        None => is_covered(store, row),
    })
}

/// Whether no snapshot can see the row version, so that its index entries can be removed. `covered` tells whether a
/// stripe or reservation has the row, and is called only if nothing else decides.
///
/// Returns the conflict horizon for standbys, or `None` for a live row. It is invalid if the evidence of the deletion
/// has been vacuumed, which already resolved the conflict.
pub fn dead_to_all(store: &Store, row: RowNumber, horizon: Horizon, covered: impl FnOnce() -> bool) -> Option<Xid> {
    if write_buffer::covers(store.table(), row) || store.is_in_progress(row) {
        return None;
    }
    let mut removed_by = Xid::INVALID;
    let (mut has_tombstone, mut never_moved) = (false, false);
    let mut items = store.scan_row(row, Snap::any());
    while let Some(mut stored) = items.next_any() {
        match stored.item {
            Item::Row { part: 0, .. } => {
                if stored.pinned.vacuum_state(horizon) != VacuumState::Dead {
                    return None;
                }
                removed_by = removed_by.newer(stored.pinned.view().update_xid());
                never_moved |= stored.pinned.never_moved();
            }
            _ if tombstones::is_on(store, &stored, row) => {
                // A snapshot that does not see the tombstone may see the row. An in-progress tombstone is above the
                // horizon, and an aborted one only makes the conflict horizon conservative.
                let xmin = stored.pinned.xmin();
                if !horizon.passed(xmin) {
                    return None;
                }
                removed_by = removed_by.newer(xmin);
                has_tombstone |= store.fetch(stored.pinned.tid(), Snap::latest()).is_some_and(|s| s.visible());
            }
            _ => {}
        }
    }
    drop(items);
    (has_tombstone || never_moved || !covered()).then_some(removed_by)
}

/// True if some stripe or reservation has the row, now.
pub fn is_covered(store: &Store, row: RowNumber) -> bool {
    covered_by_committed_stripe(store, row) || covered_by_new_stripe(store, row)
}

fn covered_by_committed_stripe(store: &Store, row: RowNumber) -> bool {
    stripe::find_row(store, row, Snap::latest()).or_raise().is_some()
}

/// True if a stripe or reservation of a transaction in progress may hold the row, or one that has been committed meanwhile: the
/// committed state is read again at the end, as in [`find_dirty`].
fn covered_by_new_stripe(store: &Store, row: RowNumber) -> bool {
    find_in_progress(store, row).is_some() || covered_by_committed_stripe(store, row)
}

/// The error for a row that must exist.
pub fn vanished(store: &Store, row: RowNumber) -> OrochiError {
    OrochiError::Internal(format!(
        "could not find row ({},{}) in columnar table \"{}\"",
        row.block(),
        row.offset(),
        store.table().name()
    ))
}
