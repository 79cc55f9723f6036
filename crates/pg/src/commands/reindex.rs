//! Rebuilds an index when no other session is using it.

use crate::access::heap;
use crate::access::relation::OpenRel;
use crate::pg_sys::{self, Oid, SysCacheIdentifier};
use crate::storage::locks::{Lock, try_lock_relation};
use crate::transaction::horizon;
use crate::transaction::ids::Xid;
use crate::{LockMode, Rel, compat};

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
    if index.rel().reference_count() > 1 || table.rel().reference_count() > 1 || !index.rel().is_ready_index() {
        return false;
    }
    drop(index);
    // SAFETY: the table has SHARE and the index ACCESS EXCLUSIVE, as for REINDEX, and this session has closed the index.
    unsafe { compat::reindex(oid, persistence) };
    // Rows that are dead on this server have no entries in the new index.
    horizon::log_recovery_conflict_at_horizon(table.rel());
    true
}

/// Whether a worker in this session's lock group may rebuild the table's indexes. It would get its locks despite this
/// transaction's changes, and then miss uncommitted rows or wait forever for the table's pg_class row.
pub fn can_delegate(table: Rel) -> bool {
    // SAFETY: the table is open, and its catalog row is read while it is pinned.
    unsafe {
        let Some(row) = pg_sys::SearchSysCache1(SysCacheIdentifier::RELOID as i32, table.oid().into()).as_mut() else {
            return false;
        };
        let is_altered = Xid::from(heap::xmin(&*row.t_data)).is_current();
        pg_sys::ReleaseSysCache(row);
        !is_altered
            && !table.is_locked_by_me(LockMode::Share)
            && !pg_sys::CheckRelationLockedByMe(table.raw(), LockMode::RowExclusive.raw(), false)
    }
}
