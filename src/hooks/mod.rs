//! One dispatcher for each hook, chained to its predecessor. None is ever removed, which would also remove those installed after it.
//!
//! A hook is a plain function that owns nothing, and calls what comes next without a guard, for the reason that
//! [`crate::pg::ffi::unguarded`] gives. What it does itself is in guarded functions.

mod access;
mod executor;
mod log;
mod paths;
mod planner_state;
mod planning;
mod query_counters;
mod references;
mod row_security;
mod session;
mod utility;

use crate::pg::copy::auditing;
use crate::pg::pg_sys;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;

/// The previously installed hooks.
struct Previous {
    post_parse_analyze: pg_sys::post_parse_analyze_hook_type,
    emit_log: pg_sys::emit_log_hook_type,
    object_access: pg_sys::object_access_hook_type,
    needs_fmgr: pg_sys::needs_fmgr_hook_type,
    fmgr: pg_sys::fmgr_hook_type,
    planner: pg_sys::planner_hook_type,
    executor_start: pg_sys::ExecutorStart_hook_type,
    executor_run: pg_sys::ExecutorRun_hook_type,
    executor_finish: pg_sys::ExecutorFinish_hook_type,
    executor_end: pg_sys::ExecutorEnd_hook_type,
    process_utility: pg_sys::ProcessUtility_hook_type,
    set_rel_pathlist: pg_sys::set_rel_pathlist_hook_type,
    join_search: pg_sys::join_search_hook_type,
    set_join_pathlist: pg_sys::set_join_pathlist_hook_type,
    create_upper_paths: pg_sys::create_upper_paths_hook_type,
    get_relation_info: pg_sys::get_relation_info_hook_type,
    get_relation_stats: pg_sys::get_relation_stats_hook_type,
    get_attavgwidth: pg_sys::get_attavgwidth_hook_type,
    permissive_policies: pg_sys::row_security_policy_hook_type,
    restrictive_policies: pg_sys::row_security_policy_hook_type,
    /// Whether a library watches permission checks, as pgAudit and sepgsql do.
    checks_permissions: bool,
}

static PREVIOUS: OnceLock<Previous> = OnceLock::new();

/// Sets a hook, and returns its predecessor.
macro_rules! install {
    ($hook:ident, $function:path) => {
        (&raw mut pg_sys::$hook).replace(Some($function))
    };
}

/// Installs the hooks. Once, in `_PG_init`.
pub fn init() {
    planner_state::init();
    // SAFETY: called while the library is loaded, before any query of this process runs.
    unsafe {
        let previous = PREVIOUS.get_or_init(|| Previous {
            post_parse_analyze: install!(post_parse_analyze_hook, session::post_parse_analyze),
            emit_log: install!(emit_log_hook, log::emit_log),
            object_access: install!(object_access_hook, access::object_access),
            needs_fmgr: install!(needs_fmgr_hook, access::needs_fmgr),
            fmgr: install!(fmgr_hook, access::fmgr),
            planner: install!(planner_hook, planning::plan),
            executor_start: install!(ExecutorStart_hook, session::executor_start),
            executor_run: install!(ExecutorRun_hook, executor::executor_run),
            executor_finish: install!(ExecutorFinish_hook, executor::executor_finish),
            executor_end: install!(ExecutorEnd_hook, executor::executor_end),
            process_utility: install!(ProcessUtility_hook, session::process_utility),
            set_rel_pathlist: install!(set_rel_pathlist_hook, paths::set_rel_pathlist),
            join_search: install!(join_search_hook, paths::join_search),
            set_join_pathlist: install!(set_join_pathlist_hook, paths::set_join_pathlist),
            create_upper_paths: install!(create_upper_paths_hook, paths::create_upper_paths),
            get_relation_info: install!(get_relation_info_hook, paths::get_relation_info),
            get_relation_stats: install!(get_relation_stats_hook, paths::get_relation_stats),
            get_attavgwidth: install!(get_attavgwidth_hook, paths::get_attavgwidth),
            permissive_policies: install!(row_security_policy_hook_permissive, row_security::permissive),
            restrictive_policies: install!(row_security_policy_hook_restrictive, row_security::restrictive),
            checks_permissions: { pg_sys::ExecutorCheckPerms_hook }.is_some(),
        });
        auditing::IS_BYPASSED.store(previous.checks_permissions, Relaxed);
    }
}
