//! Hooks on object access and function calls. Whatever ends elevated privileges runs first.

use super::PREVIOUS;
use crate::cluster::ddl::shard_hiding::trigger_names;
use crate::cluster::metadata::map;
use crate::cluster::participant;
use crate::cluster::planner::router::delegation;
use crate::cluster::session::{redirect, running_trigger, storage};
use crate::cluster::sys::analysis;
use crate::functions::gapfill;
use crate::monitor::other_backups;
use crate::partitioning::parts::storage_guard;
use crate::pg::catalog::object_access;
use crate::pg::executor::tables_in_use;
use crate::pg::fmgr::diversion;
use crate::pg::logical;
use crate::pg::partition::owner_guard;
use crate::pg::pg_sys::{Datum, FmgrHookEventType, FmgrInfo, ObjectAccessType, Oid};
use crate::pg::server::{owner_code, placeholders};
use crate::pg::storage::prewarm;
use std::ffi::{c_int, c_void};

pub unsafe extern "C-unwind" fn object_access(
    access: ObjectAccessType::Type,
    catalog: Oid,
    object: Oid,
    column: c_int,
    argument: *mut c_void,
) {
    if object_access::has_listeners() && column == 0 {
        object_access::notify(access, catalog, object);
    }
    if tables_in_use::is_any() && access != ObjectAccessType::OAT_FUNCTION_EXECUTE {
        tables_in_use::on_access(access, catalog, object, column);
    }
    if access == ObjectAccessType::OAT_NAMESPACE_SEARCH && logical::is_foreign_apply_worker() {
        storage_guard::before_lookup(object);
    }
    if redirect::guard::is_active() && access == ObjectAccessType::OAT_FUNCTION_EXECUTE {
        redirect::guard::on_call(object);
    }
    if access == ObjectAccessType::OAT_FUNCTION_EXECUTE && other_backups::is_start(object) {
        other_backups::before_start();
    }
    if let Some(next) = PREVIOUS.get().and_then(|p| p.object_access) {
        // SAFETY: the arguments are passed on unchanged, and this frame owns nothing that an ERROR could leak.
        unsafe { next(access, catalog, object, column, argument) };
    }
}

pub unsafe extern "C-unwind" fn needs_fmgr(function: Oid) -> bool {
    if owner_guard::is_active() {
        owner_guard::on_lookup(function);
    }
    if participant::is_active() {
        participant::reuse::note_function(function);
    }
    owner_code::is_confined() && owner_code::intercepts(function)
        || analysis::is_active() && analysis::watches(function)
        || !map::is_absent() && (redirect::prevents_inlining(function) || trigger_names::watches(function) || delegation::watches(function))
        || gapfill::prevents_inlining(function)
        || prewarm::watches(function)
        || storage::prevents_inlining(function)
        // SAFETY: the previous hook takes a plain OID, and this frame owns nothing.
        || PREVIOUS.get().and_then(|p| p.needs_fmgr).is_some_and(|next| unsafe { next(function) })
}

pub unsafe extern "C-unwind" fn fmgr(event: FmgrHookEventType::Type, function: *mut FmgrInfo, argument: *mut Datum) {
    if analysis::is_active() {
        analysis::on_call(event);
    }
    // SAFETY: both pointers belong to the function manager for this call, which is diverted only after the previous hook has run.
    unsafe {
        prewarm::on_call(event, (*function).fn_oid);
        if let Some(next) = PREVIOUS.get().and_then(|p| p.fmgr) {
            next(event, function, argument);
        }
        if event == FmgrHookEventType::FHET_START && !map::is_absent() {
            trigger_names::divert(function);
            delegation::divert(function);
            // The function's SET clauses are in effect.
            placeholders::before_reset();
        } else {
            running_trigger::leave(function.addr());
        }
        match event {
            FmgrHookEventType::FHET_START => owner_code::divert(function),
            FmgrHookEventType::FHET_ABORT => diversion::cancel(function),
            _ => {}
        }
    }
}
