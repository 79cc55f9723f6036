//! Keeps a table's rules from rewriting a deparsed statement: the coordinator has applied them already.
//!
//! The rewriter has no hook, but skips ordinary rules for a replica. So the session counts as one from the end of parse analysis until
//! planning. No user code runs in between.

use crate::pg::node::Ref;
use crate::pg::{OpenRel, pg_sys};
use std::sync::atomic::{AtomicI32, Ordering::Relaxed};

const NOT_SUSPENDED: i32 = -1;
/// The session's `session_replication_role` while rules are suspended.
static SAVED_ROLE: AtomicI32 = AtomicI32::new(NOT_SUSPENDED);

/// `query` has just been analyzed.
pub(super) fn suspend_for(query: Ref<pg_sys::Query>) {
    let Some(target) = query.entry(query.resultRelation).filter(|_| !are_suspended()) else { return };
    let table = OpenRel::table(target.relid, pg_sys::NoLock);
    // SAFETY: the table is open, and only this thread uses the variable.
    unsafe {
        if !(*table.rel().raw()).rd_rules.is_null() {
            SAVED_ROLE.store(pg_sys::SessionReplicationRole, Relaxed);
            pg_sys::SessionReplicationRole = pg_sys::SESSION_REPLICATION_ROLE_REPLICA as i32;
        }
    }
}

pub(super) fn are_suspended() -> bool {
    SAVED_ROLE.load(Relaxed) != NOT_SUSPENDED
}

/// To be called after rewriting, before planning and on abort. Raises nothing.
pub fn resume() {
    if are_suspended() {
        // SAFETY: restores a variable that only this thread uses.
        unsafe { pg_sys::SessionReplicationRole = SAVED_ROLE.swap(NOT_SUSPENDED, Relaxed) };
    }
}
