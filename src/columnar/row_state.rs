//! The state of a row, which changes and locks of it go by (docs/storage.md, "Writing").

use super::read::{lookup, snapshot_stripes};
use super::store::key::{Item, RowNumber};
use super::store::{Store, Stored, row, tid};
use super::stripe::known_tombstones;
use crate::monitor::counters::{self, Counter};
use crate::pg::compat;
use crate::pg::snapshot::{DirtySnapshot, Snap};
use pgrx::pg_sys;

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

/// What the row store and the tombstones say about a row, now.
pub struct RowState {
    /// The row in the row store, and whether it is alive there.
    pub row: Option<(Handle, bool)>,
    /// Its lock tuple, and whether that is alive.
    pub lock_tuple: Option<(Handle, bool)>,
    /// Whether a tombstone says that it is deleted.
    pub dead: bool,
    /// The transaction and the command, if these are ours, that made the tombstone.
    deleted_by_us: Option<(pg_sys::TransactionId, pg_sys::CommandId)>,
    /// Another transaction in progress that has made a tombstone.
    deleted_by: Option<pg_sys::TransactionId>,
}

/// Looks at a row.
pub fn read(store: &Store, row: RowNumber) -> RowState {
    let mut state = RowState { row: None, lock_tuple: None, dead: false, deleted_by_us: None, deleted_by: None };
    let mut items = store.scan_row_with_locks(row, Snap::latest());
    while let Some(stored) = items.next_any() {
        let (at, visible) = (stored.pinned.tid(), stored.visible());
        match stored.item {
            Item::Row { part: 0, .. } => {
                state.row = Some((Handle::Row { at, parts: row::part_count(stored.pinned.view()) }, visible));
            }
            // Of several lock tuples the living one counts; else the last, which leads to the row's successor.
            Item::LockTuple(_) if visible || !state.lock_tuple.is_some_and(|(_, v)| v) => {
                state.lock_tuple = Some((Handle::LockTuple(at), visible));
            }
            Item::Tombstone(_) if visible => {
                state.dead = true;
                state.deleted_by_us = our_command(&stored);
            }
            Item::Tombstone(_) => match insertion(store, at) {
                Insertion::InProgress(xid) => state.deleted_by = Some(xid),
                // Since the look before this one.
                Insertion::Committed => state.dead = true,
                Insertion::RolledBack => {}
            },
            _ => {}
        }
    }
    state
}

fn our_command(tombstone: &Stored) -> Option<(pg_sys::TransactionId, pg_sys::CommandId)> {
    let xid = tombstone.pinned.xmin();
    // SAFETY: pure tests; HeapTupleHeaderGetCmin is asked only for tuples of our own transaction.
    unsafe {
        pg_sys::TransactionIdIsCurrentTransactionId(xid)
            .then(|| (xid, pg_sys::HeapTupleHeaderGetCmin(compat::header_ptr(tombstone.pinned.header()))))
    }
}

/// What has become of another transaction's insertion.
enum Insertion {
    InProgress(pg_sys::TransactionId),
    Committed,
    RolledBack,
}

fn insertion(store: &Store, at: pg_sys::ItemPointerData) -> Insertion {
    let mut dirty = DirtySnapshot::new();
    if !store.fetch(at, dirty.snap()).is_some_and(|stored| stored.visible()) {
        return Insertion::RolledBack;
    }
    dirty.inserter().map_or(Insertion::Committed, Insertion::InProgress)
}

/// What to go by.
pub enum Resolved {
    /// This tuple stands for the row.
    Handle(Handle),
    /// A stripe row that nobody holds.
    Free,
    /// A stripe row that a transaction in progress has deleted.
    Contested(pg_sys::TransactionId),
    /// It is deleted, or never was.
    Gone,
    /// This command of our own transaction has deleted it, without a lock tuple.
    GoneByUs(pg_sys::TransactionId, pg_sys::CommandId),
}

/// Finds what stands for a row.
pub fn resolve(store: &Store, row: RowNumber) -> Resolved {
    let now = read(store, row);
    if let Some((handle, visible)) = now.row
        && (visible || !lookup::in_stripe_now(store, row))
    {
        return Resolved::Handle(handle);
    }
    if let Some((handle, visible)) = now.lock_tuple
        && (visible || now.dead)
    {
        return Resolved::Handle(handle);
    }
    match (now.dead, now.deleted_by) {
        (true, _) => now.deleted_by_us.map_or(Resolved::Gone, |(xid, command)| Resolved::GoneByUs(xid, command)),
        (false, Some(other)) => Resolved::Contested(other),
        (false, None) if lookup::in_stripe_now(store, row) => Resolved::Free,
        (false, None) => Resolved::Gone,
    }
}

/// Makes the lock tuple of a stripe row, unless the row's state has changed meanwhile.
pub fn make_lock_tuple(store: &Store, row: RowNumber) -> Option<Handle> {
    if_free(store, row, || {
        counters::add(Counter::AnchorsCreated, 1);
        Handle::LockTuple(store.insert_lock_tuple(row))
    })
}

/// Marks a stripe row as deleted that has no lock tuple, unless its state has changed meanwhile. Whoever wants the row from then on meets
/// the tombstone, and waits for our transaction.
pub fn delete_if_free(store: &Store, row: RowNumber, cid: pg_sys::CommandId) -> bool {
    if_free(store, row, || insert_tombstone(store, row, cid)).is_some()
}

/// Marks a row as deleted.
pub fn insert_tombstone(store: &Store, row: RowNumber, cid: pg_sys::CommandId) {
    snapshot_stripes::note_tombstone();
    store.insert(Item::Tombstone(row).key(), &[], cid, 0);
    known_tombstones::count(store.relation().file(), row);
}

/// Does something with a stripe row that nobody holds, while nobody else can.
fn if_free<T>(store: &Store, row: RowNumber, work: impl FnOnce() -> T) -> Option<T> {
    let lock = pg_sys::ExclusiveLock as pg_sys::LOCKMODE;
    let mut row_tid = tid::to_tid(row);
    // SAFETY: the table is open; the lock is held for a few page accesses only.
    unsafe { pg_sys::LockTuple(store.table().raw(), &mut row_tid, lock) };
    let now = read(store, row);
    let is_held = now.lock_tuple.is_some_and(|(_, visible)| visible);
    let free = !is_held && !now.dead && now.deleted_by.is_none() && lookup::in_stripe_now(store, row);
    let done = free.then(work);
    // SAFETY: locked above.
    unsafe { pg_sys::UnlockTuple(store.table().raw(), &mut row_tid, lock) };
    done
}
