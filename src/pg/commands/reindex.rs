//! Rebuilds an index when no other session is using it.

use crate::pg::access::relation::OpenRel;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::transaction::horizon;
use crate::pg::{LockMode, Rel, compat};

/// Builds an index anew, which keeps others from writing to its table and from reading it by the index until the transaction ends. False, and nothing
/// done, if anybody has the index or writes to the table, this session included. Never waits.
pub fn rebuild_unless_used(table: Oid, index: Oid) -> bool {
    if is_locked(index) {
        return false;
    }
    let Some(table) = OpenRel::try_table(table, LockMode::Share) else { return false };
    // SAFETY: within a transaction; what is locked by then stays so until it ends.
    if !unsafe { pg_sys::ConditionalLockRelationOid(index, pg_sys::AccessExclusiveLock as pg_sys::LOCKMODE) } {
        return false;
    }
    let Some(index) = OpenRel::locked(index) else { return false };
    let (oid, persistence) = (index.rel().oid(), index.rel().persistence());
    if index.rel().is_open_elsewhere() || table.rel().is_open_elsewhere() || !index.rel().is_ready_index() {
        return false;
    }
    drop(index);
    // SAFETY: both are locked as the function wants it, and nobody in this session has the index open.
    unsafe { compat::reindex(oid, persistence) };
    // What is dead on this server has got no entries.
    horizon::tell_standbys_of_all(table.rel());
    true
}

/// Whether others have any lock on a relation. Those of one lock group would not keep each other out.
fn is_locked(relation: Oid) -> bool {
    // SAFETY: a plain variable of this process.
    let database = unsafe { pg_sys::MyDatabaseId };
    let tag = pg_sys::LOCKTAG {
        locktag_field1: database.to_u32(),
        locktag_field2: relation.to_u32(),
        locktag_type: pg_sys::LockTagType::LOCKTAG_RELATION as u8,
        locktag_lockmethodid: pg_sys::DEFAULT_LOCKMETHOD as u8,
        ..Default::default()
    };
    let mut count = 0;
    // SAFETY: the tag is one of a relation; the result is ours to free.
    unsafe {
        let holders = pg_sys::GetLockConflicts(&tag, pg_sys::AccessExclusiveLock as pg_sys::LOCKMODE, &mut count);
        pg_sys::pfree(holders.cast());
    }
    count > 0
}

impl Rel {
    /// Whether somebody else in this session has the relation open, too.
    fn is_open_elsewhere(self) -> bool {
        // SAFETY: an open relation.
        unsafe { (*self.raw()).rd_refcnt > 1 }
    }
}
