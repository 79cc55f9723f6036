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
    distributed: Rc<DistributedSnapshot>,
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
pub unsafe fn add(local: Snapshot, distributed: Rc<DistributedSnapshot>) -> u64 {
    LAST_ID.set(LAST_ID.get() + 1);
    let entry = Entry { id: LAST_ID.get(), local, subtransaction: SubXid::current(), distributed };
    ENTRIES.with_borrow_mut(|entries| entries.push(entry));
    LAST_ID.get()
}

/// Removes the entries of a subtransaction and of all later ones. Raises nothing.
pub fn forget_from(subtransaction: SubXid) {
    let _ = ENTRIES.try_with(|entries| entries.borrow_mut().retain(|entry| entry.subtransaction < subtransaction));
}

/// The distributed snapshot that a local one is part of. `None` if each node may take its own.
pub fn point(local: Snapshot) -> Option<Rc<DistributedSnapshot>> {
    ENTRIES.with_borrow(|entries| Some(entries.iter().rfind(|entry| entry.local == local)?.distributed.clone()))
}

/// Those of a query that is starting. `None` if it has inherited its snapshot, because it may read other tables than its caller.
pub fn standby_reads(point: &Rc<DistributedSnapshot>) -> Option<Rc<StandbyReads>> {
    let users = || ENTRIES.with_borrow(|all| all.iter().filter(|entry| Rc::ptr_eq(&entry.distributed, point)).count());
    point.standby_reads.clone().filter(|_| users() == 1)
}

/// The distributed snapshot with this number, and its local part, which must be copied before any statement ends.
pub fn numbered(number: i64) -> Option<(Rc<DistributedSnapshot>, RetainedSnapshot)> {
    ENTRIES.with_borrow(|entries| {
        let entry = entries.iter().find(|entry| entry.distributed.number == number)?;
        // SAFETY: `add` requires the snapshot to be registered for as long as its entry exists.
        Some((entry.distributed.clone(), unsafe { RetainedSnapshot::borrowed(entry.local) }))
    })
}

pub fn numbers() -> Vec<i64> {
    ENTRIES.with_borrow(|entries| entries.iter().map(|entry| entry.distributed.number).collect())
}
