//! The distributed snapshots of this backend's open statements.
//!
//! They are found by the address of the local snapshot, which PostgreSQL passes on to the queries of STABLE functions.

use super::{DistributedSnapshot, StandbyReads};
use crate::pg::pg_sys::Snapshot;
use crate::pg::transaction::ids::SubXid;
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

struct Entry {
    id: u64,
    local: Snapshot,
    subtransaction: SubXid,
    distributed: Option<Rc<DistributedSnapshot>>,
    /// All nodes that the statement's functions read were foreseen when it started.
    is_complete: bool,
}

impl Entry {
    fn number(&self) -> Option<i64> {
        self.distributed.as_ref().map(|distributed| distributed.number)
    }
}

thread_local! {
    /// Oldest first.
    static ENTRIES: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
    static LAST_ID: Cell<u64> = const { Cell::new(0) };
}

/// Removes the entry with this ID when it is dropped.
pub struct Registration(pub u64);

impl Drop for Registration {
    fn drop(&mut self) {
        // The variable is gone while the process exits.
        let _ = ENTRIES.try_with(|entries| entries.borrow_mut().retain(|entry| entry.id != self.0));
    }
}

/// Returns the ID of the new entry, which is positive.
///
/// # Safety
/// `local` must stay registered until the entry's [`Registration`] is dropped, or the current subtransaction aborts.
pub unsafe fn add(local: Snapshot, distributed: Option<Rc<DistributedSnapshot>>, is_complete: bool) -> u64 {
    LAST_ID.set(LAST_ID.get() + 1);
    let entry = Entry { id: LAST_ID.get(), local, subtransaction: SubXid::current(), distributed, is_complete };
    ENTRIES.with_borrow_mut(|entries| entries.push(entry));
    LAST_ID.get()
}

/// Removes the entries of a subtransaction and of all later ones. Raises nothing.
pub fn forget_from(subtransaction: SubXid) {
    let _ = ENTRIES.try_with(|entries| entries.borrow_mut().retain(|entry| entry.subtransaction < subtransaction));
}

/// The distributed snapshot that a local one is part of. `None` if each node may take its own.
pub fn point(local: Snapshot) -> Option<Rc<DistributedSnapshot>> {
    ENTRIES.with_borrow(|entries| {
        entries.iter().rev().filter(|entry| entry.local == local).find_map(|entry| entry.distributed.clone())
    })
}

/// Whether the statement that took a snapshot has foreseen all nodes that its functions may read with it.
pub fn is_complete(local: Snapshot) -> bool {
    ENTRIES.with_borrow(|entries| entries.iter().any(|entry| entry.local == local && entry.is_complete))
}

/// Those of a query that is starting. `None` if it has inherited its snapshot, because it may read other tables than its caller.
pub fn standby_reads(point: &Rc<DistributedSnapshot>) -> Option<Rc<StandbyReads>> {
    let is_user = |entry: &&Entry| entry.distributed.as_ref().is_some_and(|own| Rc::ptr_eq(own, point));
    let users = || ENTRIES.with_borrow(|all| all.iter().filter(is_user).count());
    point.standby_reads.clone().filter(|_| users() == 1)
}

/// The distributed snapshot with this number, and its local part, which must be copied before any statement ends.
pub fn numbered(number: i64) -> Option<(Rc<DistributedSnapshot>, RetainedSnapshot)> {
    ENTRIES.with_borrow(|entries| {
        let entry = entries.iter().find(|entry| entry.number() == Some(number))?;
        // SAFETY: `add` requires the snapshot to be registered for as long as its entry exists.
        Some((entry.distributed.clone()?, unsafe { RetainedSnapshot::borrowed(entry.local) }))
    })
}

pub fn numbers() -> Vec<i64> {
    ENTRIES.with_borrow(|entries| entries.iter().filter_map(Entry::number).collect())
}
