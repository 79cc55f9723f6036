//! The hook around the planner.

use super::PREVIOUS;
use crate::cluster::router::Routing;
use crate::cluster::{self, write};
use crate::columnar::stripe::summaries;
use crate::execution::{self, field_pushdown, packed_scan};
use crate::functions::gapfill;
use crate::hypertable::scans::{self, Allowed};
use crate::hypertable::{self, guard};
use crate::monitor::counters::{self, Counter};
use crate::pg::catalog::RelKind;
use crate::pg::ffi::unguarded;
use crate::pg::logical::listing;
use crate::pg::memory::reserve;
use crate::pg::node::{EntryKind, Ref};
use crate::pg::pg_sys::{CURSOR_OPT_FAST_PLAN, CmdType, ParamListInfo, PlannedStmt, Query};
use crate::pg::server::restored;
use crate::planner::dependent_keys;
use crate::planner::{self, one_partition};
use crate::planner::{alternatives, cursor_needs, set_operations};

/// Whether a query outside a cluster has one level, no grouping, and only unpartitioned tables. Most rewrites cannot apply
/// to it, so this one pass over the range table replaces their checks.
#[inline]
pub fn is_simple(query: Ref<Query>) -> bool {
    cluster::map::is_absent()
        && !query.hasSubLinks
        && !query.hasTargetSRFs
        && query.cteList.is_null()
        && query.groupClause.is_null()
        && query
            .entries()
            .all(|entry| entry.kind() == EntryKind::Relation && entry.relation_kind() != RelKind::PARTITIONED_TABLE)
}

/// # Safety
/// The pointers must be those of a planner hook, and no caller may own anything.
pub unsafe fn plan(
    query: *mut Query,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
    is_simple: bool,
    routing: Routing,
) -> *mut PlannedStmt {
    counters::add(Counter::QueriesPlanned, 1);
    // SAFETY: the planner passes a rewritten query that it may modify, with its text and parameters. This frame owns nothing.
    unsafe {
        if (*query).commandType == CmdType::CMD_INSERT && restored::has_dump_settings() {
            reserve::hold();
            reserve::require();
            hypertable::continuous::restore::before_insert(query);
        }
        if !is_simple && gapfill::may_concern(query) {
            reserve::hold();
            reserve::require();
            gapfill::rewrite(query);
        }
        if options & CURSOR_OPT_FAST_PLAN as i32 != 0 && !write::is_standalone() {
            reserve::hold();
            reserve::require();
            write::cursors::add_keys(query);
        }
        if !write::may_concern(query) {
            return plan_here(query, text, options, parameters, is_simple, routing);
        }
        reserve::hold();
        reserve::require();
        let statement = write::take(query, text, routing);
        let plan = plan_here(query, text, options, parameters, false, routing);
        if !statement.is_null() {
            write::place(plan, statement);
        }
        plan
    }
}

/// Plans the local part of a query.
///
/// # Safety
/// The arguments must be those of a planner hook, and no caller may own anything.
unsafe fn plan_here(
    query: *mut Query,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
    is_simple: bool,
    routing: Routing,
) -> *mut PlannedStmt {
    use execution::planning::note_scans;
    use planner::decorrelation::{may_have, plan_as};
    // SAFETY: `query` is modifiable, and is copied for alternative forms before planning consumes it. This frame owns nothing.
    unsafe {
        reserve::hold();
        let derived_bounds = hypertable::now::derived_bounds();
        if !is_simple && listing::may_concern(query) {
            reserve::require();
            listing::redirect(query);
        }
        if cluster::tables::shard_hiding::introspection::may_concern(query) {
            reserve::require();
            cluster::tables::shard_hiding::introspection::hide_shards(query);
        }
        if !cluster::map::is_absent() {
            cluster::read::prepare(query, text, options, parameters, routing);
            cluster::session::sequences::rewrite::apply(query);
        }
        plan_as(None);
        let packed_indexes = packed_scan::planning::indexes_seen();
        let json_scans = execution::planning::json_scans();
        // Planning may evaluate functions whose queries are planned meanwhile.
        let outer_has_scans = note_scans(false);
        let copy = if !is_simple && may_have(query) { alternatives::copy_if_any(query) } else { std::ptr::null_mut() };
        let mut best = plan_form(query, text, options, parameters, is_simple);
        if !copy.is_null() {
            reserve::require();
            best = alternatives::cheapest(plan_alternative, copy, best, text, options, parameters);
        }
        note_scans(outer_has_scans);
        if hypertable::now::derived_bounds() != derived_bounds {
            hypertable::now::record_clock(best);
        }
        if execution::planning::json_scans() != json_scans {
            reserve::require();
            field_pushdown::apply(best);
        }
        if packed_scan::planning::indexes_seen() != packed_indexes {
            reserve::require();
            packed_scan::planning::replace_scans(best);
        }
        finish_plan(best);
        best
    }
}

/// # Safety
/// The arguments must be those of a planner hook, and no caller may own anything.
unsafe extern "C-unwind" fn plan_alternative(
    query: *mut Query,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
) -> *mut PlannedStmt {
    // SAFETY: `query` is a rewritten copy of the hook's query, with its text and parameters. This frame owns nothing.
    unsafe { plan_form(query, text, options, parameters, false) }
}

/// Plans one form of a query. Whether it reads columnar tables or partitions is known only afterwards.
///
/// # Safety
/// The arguments must be those of a planner hook, and no caller may own anything.
#[inline(always)]
unsafe fn plan_form(
    query: *mut Query,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
    is_simple: bool,
) -> *mut PlannedStmt {
    // SAFETY: each query tree is planned once, with the hook's other arguments. This frame owns nothing that an error could skip.
    unsafe {
        let next = PREVIOUS.get().and_then(|p| p.planner).unwrap_or(unguarded::standard_planner);
        let is_nested = !is_simple && set_operations::may_concern(query);
        if (is_nested || dependent_keys::may_concern(Ref::of(query)))
            && execution::settings::enable_vectorized_execution()
        {
            reserve::require();
            dependent_keys::remove(query);
        }
        let mut grouped = std::ptr::null_mut();
        if is_nested {
            reserve::require();
            grouped = set_operations::copy_if_any(query);
        }
        let next = |query| next(query, text, options, parameters);
        let mut plan = if is_simple { next(query) } else { plan_chunk_scans(query, options, &next) };
        if !execution::planning::has_scans() || !execution::settings::enable_vectorized_execution() {
            return plan;
        }
        if !grouped.is_null() && (*(*plan).planTree).total_cost > set_operations::MIN_COST {
            set_operations::rewrite(grouped);
            let other = plan_chunk_scans(grouped, options, &next);
            // The cost of the ALL forms is far overestimated, so it decides only where the original may have been pushed down.
            let is_better = cluster::map::is_absent() || planner::decorrelation::is_cheaper(other, plan);
            if is_better && cursor_needs::are_met(other, plan, options) {
                plan = other;
            }
        }
        if (*plan).jitFlags != 0 {
            execution::jit::reconsider(plan);
        }
        plan
    }
}

/// Calls the planner with the scans of many chunks that a statement allows.
///
/// # Safety
/// `query` must be a rewritten query that `next` can plan. No caller may own anything.
unsafe fn plan_chunk_scans(
    query: *mut Query,
    options: i32,
    next: &dyn Fn(*mut Query) -> *mut PlannedStmt,
) -> *mut PlannedStmt {
    let plan_with = |query, allowed| {
        let outer = scans::allow(allowed);
        let plan = next(query);
        scans::allow(outer);
        plan
    };
    if options & CURSOR_OPT_FAST_PLAN as i32 != 0 {
        return plan_with(query, Allowed::Nothing);
    }
    // SAFETY: the query is copied before planning consumes it, and both plans are finished.
    unsafe {
        if !scans::ordered::may_be_joined(Ref::of(query)) {
            return plan_with(query, Allowed::Ordered);
        }
        reserve::require();
        let copy = hypertable::stale_plans::copy_query(query);
        let plan = plan_with(query, Allowed::OrderedInJoins);
        if !scans::ordered::is_worth_replanning(Ref::of(plan)) {
            return plan;
        }
        let other = plan_with(copy, Allowed::Ordered);
        if planner::decorrelation::is_cheaper(other, plan) { other } else { plan }
    }
}

/// Adds what only finished plans can have: guards of chunks, and locks of rows on other nodes.
///
/// # Safety
/// `plan` must be valid. No caller may own anything.
unsafe fn finish_plan(plan: *mut PlannedStmt) {
    summaries::forget_lists();
    // SAFETY: the planner has just returned this plan, and no frame up to the hook owns anything.
    unsafe {
        if one_partition::may_concern(plan) {
            reserve::require();
            one_partition::charge_one_partition(plan);
        }
        if guard::concerns(plan) {
            reserve::require();
            guard::add(plan);
        }
        if !(*plan).rowMarks.is_null() {
            reserve::require();
            cluster::read::add_lock_nodes(plan);
        }
    }
}
