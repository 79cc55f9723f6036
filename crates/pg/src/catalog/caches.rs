//! Invalidates cached relations and plans outside of catalog changes.

use crate::pg_sys::{self, Oid};
use crate::server::database;

/// In all backends, without waiting for the transaction to commit.
pub fn invalidate_relation_now(relation: Oid) {
    let rc = pg_sys::SharedInvalRelcacheMsg {
        id: pg_sys::SHAREDINVALRELCACHE_ID as i8,
        dbId: database::current(),
        relId: relation,
    };
    // SAFETY: one complete message. Backends accept spurious invalidations at any time.
    unsafe { pg_sys::SendSharedInvalidMessages(&pg_sys::SharedInvalidationMessage { rc }, 1) };
}

/// All cached plans of this backend.
pub fn invalidate_plans() {
    // SAFETY: only marks plans as invalid, and frees none.
    unsafe { pg_sys::ResetPlanCache() };
}
