//! Intercepts the function calls of a confined operation.

use super::{Scope, is_confined, preserving_session, restrict, with_scope};
use crate::access::row_scan::catalog_rows;
use crate::catalog::{
    self,
    object_access::{FUNCTION_EXECUTE, Listener},
};
use crate::compat;
use crate::error::{OrRaise, OrochiError};
use crate::ffi::headers;
use crate::fmgr::diversion;
use crate::pg_sys::{self, Datum, FmgrInfo, Oid};
use crate::server::{self, function_language, identity::CurrentUser};
use pgrx::pg_catalog::pg_proc::PgProc;
use pgrx::pg_guard;
use std::cell::Cell;
use std::ffi::CStr;

const PG_RANGE: Oid = Oid::from_u32(3541);
const RANGE_BY_TYPE: u32 = 3542;

thread_local! {
    /// The function that is about to be looked up for execution, rather than for inlining.
    static EXECUTING: Cell<Oid> = const { Cell::new(Oid::INVALID) };
}

pub(super) fn listen() -> Listener {
    Listener::new(FUNCTION_EXECUTE, before_execution)
}

/// Whether a function is interpreted, and belongs to neither PostgreSQL nor Orochi.
fn is_user_defined(function: Oid) -> bool {
    if function.to_u32() < pg_sys::FirstNormalObjectId || function_language::is_compiled(function) {
        return false;
    }
    // SAFETY: catalog lookups that accept any OID. A schema's name is null or terminated.
    unsafe {
        let schema = pg_sys::get_namespace_name(pg_sys::get_func_namespace(function));
        let is_in_our_schema = !schema.is_null() && [c"orochi", c"orochi_internal"].contains(&CStr::from_ptr(schema));
        !(is_in_our_schema && PgProc::new(function).is_some_and(|found| pg_sys::superuser_arg(found.proowner())))
    }
}

/// PostgreSQL is preparing an expression, and has checked EXECUTE for the caller only.
fn before_execution(function: Oid) {
    let Some(scope) = Scope::unswitched() else { return };
    let is_intercepted = is_user_defined(function);
    if !is_intercepted && !scope.in_statement {
        return;
    }
    let caller = CurrentUser::get();
    scope.switch_to_owner();
    // A function's owner could grant itself the privilege.
    if !PgProc::new(function).is_some_and(|found| server::has_privileges_of(found.proowner())) {
        // SAFETY: the hook runs within a transaction, whose abort restores the user.
        unsafe { compat::check_execute(function, pg_sys::ObjectType::OBJECT_FUNCTION) };
    }
    if is_intercepted || catalog::volatility(function) == pg_sys::PROVOLATILE_IMMUTABLE {
        EXECUTING.set(function);
        caller.set();
    }
}

// PRIVATE: [executor] Relies on the execute hook running before `needs_fmgr_hook`.
// Check: `ExecInitFunc`, `inline_function`.
/// True also prevents inlining. DDL needs that to find an expression immutable, but elsewhere the literals in a function's body
/// could evaluate domain constraints unnoticed.
#[pg_guard]
pub extern "C-unwind" fn intercepts(function: Oid) -> bool {
    let is_executing = EXECUTING.take() == function;
    let Some(scope) = Scope::unswitched().filter(|_| is_user_defined(function)) else { return false };
    let may_inline = !is_executing && (scope.in_statement || scope.owner == server::current_user());
    !(may_inline && PgProc::new(function).is_some_and(|found| found.prolang() == Oid::from_u32(headers::SQLlanguageId)))
}

// PRIVATE: [executor] Overwrites `rng_subdiff_finfo` in the type cache.
// Check: `load_rangetype_info`.
/// Looks up the `subtype_diff` functions of range types again. GiST calls them through the type cache, which outlives operations.
pub(super) fn intercept_range_functions() {
    if Scope::unswitched().is_none_or(|scope| scope.owner == server::current_user()) {
        return;
    }
    // SAFETY: a row starts with its range type. Type cache entries live as long as the process, and are replaced only after the
    // lookup has succeeded.
    unsafe {
        let ranges = catalog_rows(PG_RANGE, RANGE_BY_TYPE, &[], |row| *pg_sys::heap_tuple_get_struct::<Oid>(row));
        for range in ranges.into_iter().filter(|range| !catalog::is_builtin(*range)) {
            let cached =
                &raw mut (*pg_sys::lookup_type_cache(range, pg_sys::TYPECACHE_RANGE_INFO as i32)).rng_subdiff_finfo;
            if is_user_defined((*cached).fn_oid) {
                let mut fresh = FmgrInfo::default();
                EXECUTING.set((*cached).fn_oid);
                pg_sys::fmgr_info_cxt((*cached).fn_oid, &mut fresh, (*cached).fn_mcxt);
                if fresh.fn_addr.map(|entry| entry as usize) != (*cached).fn_addr.map(|entry| entry as usize) {
                    *cached = fresh;
                }
            }
        }
    }
}

// PRIVATE: [executor] Diverts the calls of user functions, to switch to the table's owner.
// Check: When `fmgr_security_definer` applies and undoes SET clauses.
/// Diverts the call. Switching at the start and end events would not nest with a function's SET clauses, which PostgreSQL
/// applies before the one and undoes before the other.
///
/// # Safety
/// `function` must be that of the start event of `fmgr_hook`, which calls this last.
pub unsafe fn divert(function: *mut FmgrInfo) {
    if is_confined() {
        // SAFETY: this is the hook's start event, and `trampoline` resumes first.
        unsafe { diversion::divert_next_call(function, trampoline) };
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn trampoline(call: pg_sys::FunctionCallInfo) -> Datum {
    // SAFETY: the frame was built for the real entry point, whose errors the boundary catches.
    unsafe {
        let lost = || OrochiError::Internal("an intercepted function call has no entry point".into());
        let entry = diversion::resume((*call).flinfo).ok_or_else(lost).or_raise();
        run((*(*call).flinfo).fn_oid, || pg_sys::ffi::pg_guard_ffi_boundary(|| entry(call)))
    }
}

fn run(function: Oid, call: impl FnOnce() -> Datum) -> Datum {
    let (is_definer, result) =
        PgProc::new(function).map_or((false, Oid::INVALID), |found| (found.prosecdef(), found.prorettype()));
    // Only superusers install event triggers.
    let is_event_trigger = result == pg_sys::EVENT_TRIGGEROID;
    match Scope::unswitched().filter(|_| is_user_defined(function) && !is_event_trigger) {
        Some(scope) => preserving_session(|| {
            if is_definer {
                restrict(server::current_user())
            } else {
                scope.switch_to_owner()
            }
            with_scope(None, call)
        }),
        None if is_definer || is_event_trigger => with_scope(None, call),
        None => call(),
    }
}
