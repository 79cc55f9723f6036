//! The row state on which UPDATE, DELETE and row locks act (docs/internals/storage.md, "Writing").

use super::read::{last_found, lookup, snapshot_stripes};
use super::store::bulk_tombstone::{self, Successor};
use super::store::key::{Item, KeyRange, RowNumber, ranges};
use super::store::span_lock::SpanLock;
use super::store::{Probe, Store, Stored, row, tombstones};
use crate::monitor::counters::{self, Counter};
use crate::pg::access::tid::Tid;
use crate::pg::transaction::ids::{Cid, Xid};
use crate::pg::transaction::snapshot::{DirtySnapshot, Snap};

/// The storage tuple that stands for a row in locks, updates and deletions.
#[derive(Clone, Copy)]
pub enum Handle {
    /// The row itself.
    Row {
        at: Tid,
        /// Its number of fragments.
        parts: u32,
    },
    /// The lock tuple of a stripe row.
    LockTuple(Tid),
}

impl Handle {
    /// Its TID in the storage relation.
    pub fn at(&self) -> Tid {
        match *self {
            Self::Row { at, .. } | Self::LockTuple(at) => at,
        }
    }
}

/// A row's tombstone that has not been rolled back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    pub xid: Xid,
    pub by: Deleter,
    /// Only for a bulk tombstone. Otherwise the lock tuple leads to the new version.
    pub successor: Option<Successor>,
    is_bulk: bool,
}

/// The transaction that inserted a tombstone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Deleter {
    Committed,
    /// Another transaction in progress.
    Other,
    /// This command of our own transaction.
    Us(Cid),
}

/// The current lock tuple and tombstone of a stripe row.
pub struct Holders {
    /// Its lock tuple, and whether that is alive.
    pub lock_tuple: Option<(Handle, bool)>,
    pub deletion: Option<Deletion>,
}

impl Holders {
    /// Reads the latest state.
    pub fn of(store: &Store, row: RowNumber) -> Self {
        let mut now = Self { lock_tuple: None, deletion: None };
        let mut items = store.scan_holders(row, row, Snap::latest());
        while let Some(stored) = items.next_any() {
            match stored.item {
                // Of several lock tuples the live one counts.
                Item::LockTuple(_) if stored.visible() || now.live_lock_tuple().is_none() => {
                    now.lock_tuple = Some((Handle::LockTuple(stored.pinned.tid()), stored.visible()));
                }
                _ if tombstones::is_on(store, &stored, row) => {
                    now.deletion = deletion(store, &stored, row).or(now.deletion)
                }
                _ => {}
            }
        }
        if let Some(deletion) = now.deletion.filter(|_| now.is_deleted_individually()) {
            now.lock_tuple = deleted_with(store, row, deletion.xid).map(|at| (Handle::LockTuple(at), false));
        }
        now
    }

    fn live_lock_tuple(&self) -> Option<Handle> {
        self.lock_tuple.filter(|(_, is_alive)| *is_alive).map(|(handle, _)| handle)
    }

    /// Whether the row was deleted or updated through this lock tuple.
    pub fn is_deleted_with(&self, at: Tid) -> bool {
        self.is_deleted_individually() && self.lock_tuple.is_some_and(|(handle, _)| handle.at() == at)
    }

    /// Whether the row has a single tombstone that is committed or our own, so that any lock tuple was deleted with it.
    fn is_deleted_individually(&self) -> bool {
        self.deletion.is_some_and(|deletion| !deletion.is_bulk && deletion.by != Deleter::Other)
    }
}

/// The lock tuple that the tombstone's transaction deleted or updated, if any. It may be newer than the first scan of
/// lock tuples, and in any position among swept ones.
fn deleted_with(store: &Store, row: RowNumber, xid: Xid) -> Option<Tid> {
    let mut items = Probe::new(store, [ranges::lock_tuples(row, row)], Snap::any());
    std::iter::from_fn(|| items.next_any())
        .filter(|stored| stored.pinned.view().update_xid() == xid)
        .map(|stored| (stored.pinned.tid(), stored.pinned.view().next_version()))
        // The same transaction may have swept one.
        .max_by_key(|(at, next)| *at != *next)
        .map(|(at, _)| at)
}

/// Describes one row of a tombstone that was read with [`Snap::latest`].
fn deletion(store: &Store, tombstone: &Stored, row: RowNumber) -> Option<Deletion> {
    let xid = tombstone.pinned.xmin();
    let by = match tombstone.visible() {
        true => tombstone.pinned.own_command().map_or(Deleter::Committed, Deleter::Us),
        false => {
            let mut dirty = DirtySnapshot::new();
            store.fetch(tombstone.pinned.tid(), dirty.snap()).filter(Stored::visible)?;
            // It may have committed since the first read.
            dirty.inserter().map_or(Deleter::Committed, |_| Deleter::Other)
        }
    };
    let is_bulk = matches!(tombstone.item, Item::BulkTombstone(_));
    let successor = is_bulk.then(|| tombstone.pinned.locked(|payload| bulk_tombstone::successor(payload, row)));
    Some(Deletion { xid, by, successor: successor.flatten(), is_bulk })
}

/// A row's tuple in the row store, and whether it is alive there.
pub fn in_row_store(store: &Store, row: RowNumber) -> Option<(Handle, bool)> {
    let first = Item::Row { row, part: 0 }.key();
    let stored = Probe::new(store, [KeyRange { from: first, to: first }], Snap::latest()).next_any()?;
    Some((Handle::Row { at: stored.pinned.tid(), parts: row::part_count(stored.pinned.view()) }, stored.visible()))
}

/// The state of a row.
pub enum Resolved {
    /// This tuple stands for the row.
    Handle(Handle),
    /// An unlocked stripe row.
    Free,
    /// A stripe row with a tombstone that no lock tuple reflects.
    Ended(Deletion),
    /// It has left its stripe, or is in none yet.
    Gone,
}

/// Determines the state of a row.
pub fn resolve(store: &Store, row: RowNumber) -> Resolved {
    if let Some((handle, is_alive)) = in_row_store(store, row)
        && (is_alive || !lookup::in_stripe_now(store, row))
    {
        return Resolved::Handle(handle);
    }
    let now = Holders::of(store, row);
    match (now.lock_tuple, now.deletion) {
        (_, Some(deletion)) if deletion.is_bulk => Resolved::Ended(deletion),
        (Some((handle, is_alive)), _) if is_alive || now.is_deleted_individually() => Resolved::Handle(handle),
        (_, Some(deletion)) => Resolved::Ended(deletion),
        (_, None) if lookup::in_stripe_now(store, row) => Resolved::Free,
        (_, None) => Resolved::Gone,
    }
}

/// An optimistic [`resolve`]: a row that a scan just found in a stripe is assumed to be unlocked, which is rechecked under the span lock.
pub fn resolve_optimistically(store: &Store, row: RowNumber) -> Resolved {
    if last_found::get(store.table(), row).is_some() { Resolved::Free } else { resolve(store, row) }
}

/// Creates the lock tuple of a stripe row, unless the row's state has changed.
pub fn make_lock_tuple(store: &Store, row: RowNumber) -> Option<Handle> {
    if_free(store, row, |now| insert_lock_tuple(store, row, now))
}

/// For FOR KEY SHARE, the lock tuple of the old or new version of an in-progress update. `None` if its tombstone has changed.
pub fn lock_tuple_beside(store: &Store, row: RowNumber, deletion: Option<Deletion>) -> Option<Handle> {
    let _lock = SpanLock::row(store, row);
    let now = Holders::of(store, row);
    (now.deletion == deletion).then(|| now.live_lock_tuple().unwrap_or_else(|| insert_lock_tuple(store, row, &now)))
}

fn insert_lock_tuple(store: &Store, row: RowNumber, now: &Holders) -> Handle {
    counters::add(Counter::AnchorsCreated, 1);
    Handle::LockTuple(store.insert_lock_tuple(row, now.lock_tuple.is_some()))
}

/// Inserts the tombstone of a stripe row without a lock tuple, unless its state has changed. Later writers find the
/// tombstone and wait for this transaction.
pub fn delete_if_free(store: &Store, row: RowNumber, cid: Cid) -> bool {
    if_free(store, row, |_| insert_tombstone(store, row, cid)).is_some()
}

/// Marks a row as deleted.
pub fn insert_tombstone(store: &Store, row: RowNumber, cid: Cid) {
    snapshot_stripes::note_tombstone(cid);
    store.insert(Item::Tombstone(row).key(), &[], cid);
}

/// Runs `work` under the span lock if the row is still [`Resolved::Free`]. It cannot have left its stripe, because a
/// tombstone newer than the statement's snapshot is not folded.
fn if_free<T>(store: &Store, row: RowNumber, work: impl FnOnce(&Holders) -> T) -> Option<T> {
    let _lock = SpanLock::row(store, row);
    let now = Holders::of(store, row);
    (now.live_lock_tuple().is_none() && now.deletion.is_none()).then(|| work(&now))
}
