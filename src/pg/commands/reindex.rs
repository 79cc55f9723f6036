//! Rebuilds an index when no other session is using it.

use crate::pg::access::relation::OpenRel;
use crate::pg::pg_sys::Oid;
use crate::pg::storage::locks::{Lock, try_lock_relation};
use crate::pg::transaction::horizon;
use crate::pg::{LockMode, Rel, compat};

/// Rebuilds an index, which blocks writes to its table and scans of the index until the transaction ends. Returns false without waiting
/// if any session, including this one, is using the index or writing to the table.
pub fn rebuild_unless_used(table: Oid, index: Oid) -> bool {
    // Members of one lock group would not block each other.
    if Lock::relation(index).is_held_by_others() {
        return false;
    }
    let Some(table) = OpenRel::try_table(table, LockMode::Share) else { return false };
    if !try_lock_relation(index, LockMode::AccessExclusive) {
        return false;
    }
    let Some(index) = OpenRel::locked(index) else { return false };
    let (oid, persistence) = (index.rel().oid(), index.rel().persistence());
    if index.rel().is_open_elsewhere() || table.rel().is_open_elsewhere() || !index.rel().is_ready_index() {
        return false;
    }
    drop(index);
    // SAFETY: the table has SHARE and the index ACCESS EXCLUSIVE, as for REINDEX, and this session has closed the index.
    unsafe { compat::reindex(oid, persistence) };
    // Rows that are dead on this server have no entries in the new index.
    horizon::log_recovery_conflict_at_horizon(table.rel());
    true
}

impl Rel {
    /// Whether this session has another reference to the relation.
    fn is_open_elsewhere(self) -> bool {
        // SAFETY: a `Rel` points to an open relation cache entry.
        unsafe { (*self.raw()).rd_refcnt > 1 }
    }
}
