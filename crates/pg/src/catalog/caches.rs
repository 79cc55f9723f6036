//! Invalidates cached relations and plans outside of catalog changes.

use crate::pg_sys::{self, Oid};
use crate::server::database;

fn relation_message(relation: Oid) -> pg_sys::SharedInvalidationMessage {
    let rc = pg_sys::SharedInvalRelcacheMsg {
        id: pg_sys::SHAREDINVALRELCACHE_ID as i8,
        dbId: database::current(),
        relId: relation,
    };
    pg_sys::SharedInvalidationMessage { rc }
}

/// In all backends, without waiting for the transaction to commit.
pub fn invalidate_relation_now(relation: Oid) {
    // SAFETY: one complete message. Backends accept spurious invalidations at any time.
    unsafe { pg_sys::SendSharedInvalidMessages(&relation_message(relation), 1) };
}

/// In this backend only, with the cached plans that read the relation. Call it only where a lock could be taken.
pub fn invalidate_relation_here(relation: Oid) {
    // SAFETY: the message is complete, and any lock acquisition may process the same one.
    unsafe { pg_sys::LocalExecuteInvalidationMessage(&mut relation_message(relation)) };
}

/// All cached plans of this backend.
pub fn invalidate_plans() {
    // SAFETY: only marks plans as invalid, and frees none.
    unsafe { pg_sys::ResetPlanCache() };
}
