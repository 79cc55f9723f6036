//! Every hook, chained to its predecessor.
//!
//! A hook is a plain function that owns nothing, and calls what comes next without a guard, for the reason that
//! [`crate::pg::ffi::unguarded`] gives. What it does itself is in guarded functions.

mod executor;
mod paths;
mod planning;
mod query_counters;
mod session;
mod utility;

use crate::pg::pg_sys::*;
use crate::pg::server::owner_code;
use crate::pg::storage::prewarm;
use std::sync::OnceLock;

/// The hooks that were there before.
struct Previous {
    post_parse_analyze: post_parse_analyze_hook_type,
    needs_fmgr: needs_fmgr_hook_type,
    fmgr: fmgr_hook_type,
    planner: planner_hook_type,
    executor_start: ExecutorStart_hook_type,
    executor_finish: ExecutorFinish_hook_type,
    process_utility: ProcessUtility_hook_type,
    set_rel_pathlist: set_rel_pathlist_hook_type,
    join_search: join_search_hook_type,
    set_join_pathlist: set_join_pathlist_hook_type,
    create_upper_paths: create_upper_paths_hook_type,
    get_relation_info: get_relation_info_hook_type,
    get_relation_stats: get_relation_stats_hook_type,
    get_attavgwidth: get_attavgwidth_hook_type,
    /// Whether a library watches permission checks, as pgAudit and sepgsql do.
    checks_permissions: bool,
}

static PREVIOUS: OnceLock<Previous> = OnceLock::new();

/// Installs the hooks. Once, in `_PG_init`.
pub fn init() {
    prewarm::init();
    // SAFETY: called while the library is loaded, before any query of this process runs.
    unsafe {
        let _ = PREVIOUS.set(Previous {
            post_parse_analyze: post_parse_analyze_hook,
            needs_fmgr: needs_fmgr_hook,
            fmgr: fmgr_hook,
            planner: planner_hook,
            executor_start: ExecutorStart_hook,
            executor_finish: ExecutorFinish_hook,
            process_utility: ProcessUtility_hook,
            set_rel_pathlist: set_rel_pathlist_hook,
            join_search: join_search_hook,
            set_join_pathlist: set_join_pathlist_hook,
            create_upper_paths: create_upper_paths_hook,
            get_relation_info: get_relation_info_hook,
            get_relation_stats: get_relation_stats_hook,
            get_attavgwidth: get_attavgwidth_hook,
            checks_permissions: { ExecutorCheckPerms_hook }.is_some(),
        });
        post_parse_analyze_hook = Some(session::post_parse_analyze);
        needs_fmgr_hook = Some(session::needs_fmgr);
        fmgr_hook = Some(session::fmgr);
        planner_hook = Some(session::plan);
        ExecutorStart_hook = Some(session::executor_start);
        ExecutorFinish_hook = Some(executor::executor_finish);
        ProcessUtility_hook = Some(session::process_utility);
        set_rel_pathlist_hook = Some(paths::set_rel_pathlist);
        join_search_hook = Some(paths::join_search);
        set_join_pathlist_hook = Some(paths::set_join_pathlist);
        create_upper_paths_hook = Some(paths::create_upper_paths);
        get_relation_info_hook = Some(paths::get_relation_info);
        get_relation_stats_hook = Some(paths::get_relation_stats);
        get_attavgwidth_hook = Some(paths::get_attavgwidth);
    }
    owner_code::init();
}
