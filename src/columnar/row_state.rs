//! The row state on which UPDATE, DELETE and row locks act (docs/internals/storage.md, "Writing").

use super::read::{last_found, lookup, snapshot_stripes};
use super::store::bulk_tombstone::{self, Successor};
use super::store::key::{Item, KeyRange, RowNumber};
use super::store::span_lock::SpanLock;
use super::store::{Probe, Store, Stored, row, tid, tombstones};
use super::stripe::tombstone_cache;
use crate::monitor::counters::{self, Counter};
use crate::pg::access::heap;
use crate::pg::pg_sys;
use crate::pg::transaction::snapshot::{DirtySnapshot, Snap};

/// The storage tuple that stands for a row in locks, updates and deletions.
#[derive(Clone, Copy)]
pub enum Handle {
    /// The row itself.
    Row {
        /// Its place.
        at: pg_sys::ItemPointerData,
        /// Tuples that it consists of.
        parts: u32,
    },
    /// The lock tuple of a stripe row.
    LockTuple(pg_sys::ItemPointerData),
}

impl Handle {
    /// Its place in the storage relation.
    pub fn at(&self) -> pg_sys::ItemPointerData {
        match *self {
            Self::Row { at, .. } | Self::LockTuple(at) => at,
        }
    }
}

/// A tombstone on a row that is not rolled back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Ending {
    pub xid: pg_sys::TransactionId,
    pub by: Deleter,
    /// Of a bulk tombstone. Other new versions are found by the lock tuple.
    pub successor: Option<Successor>,
    is_bulk: bool,
}

/// Who has made a tombstone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Deleter {
    Committed,
    /// Another transaction in progress.
    Other,
    /// This command of our own transaction.
    Us(pg_sys::CommandId),
}

/// Who holds a stripe row, now.
pub struct Holders {
    /// Its lock tuple, and whether that is alive.
    pub lock_tuple: Option<(Handle, bool)>,
    pub ending: Option<Ending>,
}

impl Holders {
    /// Looks at a row.
    pub fn of(store: &Store, row: RowNumber) -> Self {
        let mut now = Self { lock_tuple: None, ending: None };
        let mut items = store.scan_holders(row, row, Snap::latest());
        while let Some(stored) = items.next_any() {
            match stored.item {
                // Of several lock tuples the living one counts.
                Item::LockTuple(_) if stored.visible() || now.living_lock_tuple().is_none() => {
                    now.lock_tuple = Some((Handle::LockTuple(stored.pinned.tid()), stored.visible()));
                }
                _ if tombstones::is_on(store, &stored, row) => now.ending = ending(store, &stored, row).or(now.ending),
                _ => {}
            }
        }
        if let Some(ending) = now.ending.filter(|_| now.is_ended_singly()) {
            now.lock_tuple = ended_with(store, row, ending.xid).map(|at| (Handle::LockTuple(at), false));
        }
        now
    }

    fn living_lock_tuple(&self) -> Option<Handle> {
        self.lock_tuple.filter(|(_, is_alive)| *is_alive).map(|(handle, _)| handle)
    }

    /// Whether the row has gone with the lock tuple at a place.
    pub fn is_ended_with(&self, at: pg_sys::ItemPointerData) -> bool {
        self.is_ended_singly() && self.lock_tuple.is_some_and(|(handle, _)| tid::same(&handle.at(), &at))
    }

    /// Whether the row has gone with its lock tuple, if it has one.
    fn is_ended_singly(&self) -> bool {
        self.ending.is_some_and(|ending| !ending.is_bulk && ending.by != Deleter::Other)
    }
}

/// The lock tuple that a transaction has deleted or updated when it gave a row its tombstone, if there was one. It may have been made since lock tuples were looked
/// at, and lie before or behind those that were swept.
fn ended_with(store: &Store, row: RowNumber, xid: pg_sys::TransactionId) -> Option<pg_sys::ItemPointerData> {
    let mut items = Probe::new(store, [KeyRange::lock_tuples(row, row)], Snap::any());
    std::iter::from_fn(|| items.next_any())
        .filter(|stored| heap::update_xid(stored.pinned.header()) == xid)
        .map(|stored| (stored.pinned.tid(), stored.pinned.header().t_ctid))
        // The same transaction may have swept one.
        .max_by_key(|(at, next)| !tid::same(at, next))
        .map(|(at, _)| at)
}

/// What a tombstone that was read with [`Snap::latest`] says of one of its rows.
fn ending(store: &Store, tombstone: &Stored, row: RowNumber) -> Option<Ending> {
    let xid = tombstone.pinned.xmin();
    let by = match tombstone.visible() {
        true => tombstone.pinned.own_command().map_or(Deleter::Committed, Deleter::Us),
        false => {
            let mut dirty = DirtySnapshot::new();
            store.fetch(tombstone.pinned.tid(), dirty.snap()).filter(Stored::visible)?;
            // It may have committed since the look before this one.
            dirty.inserter().map_or(Deleter::Committed, |_| Deleter::Other)
        }
    };
    let is_bulk = matches!(tombstone.item, Item::BulkTombstone(_));
    let successor = is_bulk.then(|| tombstone.pinned.locked(|payload| bulk_tombstone::successor(payload, row)));
    Some(Ending { xid, by, successor: successor.flatten(), is_bulk })
}

/// A row's tuple in the row store, and whether it is alive there.
pub fn in_row_store(store: &Store, row: RowNumber) -> Option<(Handle, bool)> {
    let first = Item::Row { row, part: 0 }.key();
    let stored = Probe::new(store, [KeyRange { from: first, to: first }], Snap::latest()).next_any()?;
    Some((Handle::Row { at: stored.pinned.tid(), parts: row::part_count(stored.pinned.view()) }, stored.visible()))
}

/// What to go by.
pub enum Resolved {
    /// This tuple stands for the row.
    Handle(Handle),
    /// A stripe row that nobody holds.
    Free,
    /// A stripe row that has a tombstone, and no lock tuple that would know of it.
    Ended(Ending),
    /// It has left its stripe, or is in none yet.
    Gone,
}

/// Finds what stands for a row.
pub fn resolve(store: &Store, row: RowNumber) -> Resolved {
    if let Some((handle, is_alive)) = in_row_store(store, row)
        && (is_alive || !lookup::in_stripe_now(store, row))
    {
        return Resolved::Handle(handle);
    }
    let now = Holders::of(store, row);
    match (now.lock_tuple, now.ending) {
        (_, Some(ending)) if ending.is_bulk => Resolved::Ended(ending),
        (Some((handle, is_alive)), _) if is_alive || now.is_ended_singly() => Resolved::Handle(handle),
        (_, Some(ending)) => Resolved::Ended(ending),
        (_, None) if lookup::in_stripe_now(store, row) => Resolved::Free,
        (_, None) => Resolved::Gone,
    }
}

/// The same for a first attempt: a row that a scan has just found in a stripe is taken for free, which who takes it checks in any case.
pub fn presume(store: &Store, row: RowNumber) -> Resolved {
    if last_found::get(store.table(), row).is_some() { Resolved::Free } else { resolve(store, row) }
}

/// Makes the lock tuple of a stripe row, unless the row's state has changed meanwhile.
pub fn make_lock_tuple(store: &Store, row: RowNumber) -> Option<Handle> {
    if_free(store, row, |now| insert_lock_tuple(store, row, now))
}

/// The lock tuple of a version that an update in progress has replaced or made, for who shares its key; none if its tombstone is not that one any more.
pub fn lock_tuple_beside(store: &Store, row: RowNumber, ending: Option<Ending>) -> Option<Handle> {
    let _lock = SpanLock::row(store, row);
    let now = Holders::of(store, row);
    (now.ending == ending).then(|| now.living_lock_tuple().unwrap_or_else(|| insert_lock_tuple(store, row, &now)))
}

fn insert_lock_tuple(store: &Store, row: RowNumber, now: &Holders) -> Handle {
    counters::add(Counter::AnchorsCreated, 1);
    Handle::LockTuple(store.insert_lock_tuple(row, now.lock_tuple.is_some()))
}

/// Marks a stripe row as deleted that has no lock tuple, unless its state has changed meanwhile. Whoever wants the row from then on meets
/// the tombstone, and waits for our transaction.
pub fn delete_if_free(store: &Store, row: RowNumber, cid: pg_sys::CommandId) -> bool {
    if_free(store, row, |_| insert_tombstone(store, row, cid)).is_some()
}

/// Marks a row as deleted.
pub fn insert_tombstone(store: &Store, row: RowNumber, cid: pg_sys::CommandId) {
    snapshot_stripes::note_tombstone(cid);
    store.insert(Item::Tombstone(row).key(), &[], cid, 0);
    tombstone_cache::count(store.relation().file(), row);
}

/// Does something with a row that was found [`Resolved::Free`] if it still is, while nobody else can. It has not left the stripes: a tombstone that is newer than
/// the statement's snapshot stays.
fn if_free<T>(store: &Store, row: RowNumber, work: impl FnOnce(&Holders) -> T) -> Option<T> {
    let _lock = SpanLock::row(store, row);
    let now = Holders::of(store, row);
    (now.living_lock_tuple().is_none() && now.ending.is_none()).then(|| work(&now))
}
