//! Hooks around the executor.

use super::{PREVIOUS, query_counters};
use crate::cluster::executor::read::remote_explain as analyzed;
use crate::cluster::executor::write;
use crate::cluster::load::tracking;
use crate::cluster::sys::inherited;
use crate::cluster::transaction::snapshot::release;
use crate::cluster::{self, participant};
use crate::columnar::btree::known_readers;
use crate::columnar::write::write_buffer;
use crate::execution::batch_sink;
use crate::hypertable::{continuous, guard, stale_plans};
use crate::pg::compat;
use crate::pg::executor::ExecNode;
use crate::pg::ffi::unguarded;
use crate::pg::memory::reserve;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{CmdType, EXEC_FLAG_EXPLAIN_ONLY, QueryDesc, ScanDirection};
use crate::pg::server::timestamps;
use crate::{columnar, execution};
use pgrx::pg_guard;

pub unsafe extern "C-unwind" fn executor_start(query: *mut QueryDesc, flags: i32) {
    // SAFETY: ExecutorStart passes a query with its plan, and `estate` is read only after `next` has created it. This frame owns
    // nothing that an ERROR could skip.
    unsafe {
        reserve::hold();
        if flags & EXEC_FLAG_EXPLAIN_ONLY as i32 == 0 && crate::mirror::guard::may_concern(Ref::of(query)) {
            reserve::require();
            crate::mirror::guard::check_query(&Ref::of(query));
        }
        let may_be_distributed = cluster::metadata::placement::may_concern(query, flags);
        query_counters::forget_last();
        let is_counted = may_be_distributed && {
            reserve::require();
            query_counters::start(query)
        };
        if !write_buffer::is_empty() {
            before_start(query);
        }
        if !cluster::metadata::map::is_absent() && cluster::transaction::unseen::is_any() {
            reserve::require();
            cluster::transaction::unseen::check_query(query);
        }
        let mut aggregate_sources = None;
        if may_be_distributed && !(*(*query).plannedstmt).invalItems.is_null() {
            aggregate_sources = Some(continuous::chunk_locks::before_start(query));
        }
        let snapshots = cluster::transaction::snapshot::may_concern(flags).then(|| {
            reserve::require();
            cluster::transaction::snapshot::before_start(query)
        });
        let (mut new_plan, mut routed_plan) = (std::ptr::null_mut(), std::ptr::null_mut());
        if may_be_distributed {
            cluster::metadata::placement::check_query(query);
            if !(*(*query).plannedstmt).invalItems.is_null() {
                new_plan = stale_plans::replan(query, flags);
                routed_plan = super::session::route(query);
            }
            // The new plan may be parallel.
            if !new_plan.is_null() && !write_buffer::is_empty() {
                before_start(query);
            }
        }
        if analyzed::is_wanted() {
            analyzed::begin(query);
        }
        let flags = if write::is_joining() {
            reserve::require();
            write::join_statement(query, flags)
        } else {
            flags
        };
        let next = PREVIOUS.get().and_then(|p| p.executor_start).unwrap_or(unguarded::standard_ExecutorStart);
        let ops_requests = columnar::ops_requests();
        next(query, flags);
        if let Some(tables) = aggregate_sources {
            continuous::chunk_locks::after_start(query, tables);
        }
        if !new_plan.is_null() {
            stale_plans::free_with_query(query, new_plan);
            if !routed_plan.is_null() {
                stale_plans::free_with_query(query, routed_plan);
            }
        }
        if let Some(before) = snapshots {
            cluster::transaction::snapshot::after_start(query, before);
        }
        if columnar::rewrites::may_concern((*query).snapshot) && flags & EXEC_FLAG_EXPLAIN_ONLY as i32 == 0 {
            reserve::require();
            columnar::rewrites::check_query(query);
        }
        // The start of a scan would be too late: PostgreSQL 17 decides on prefetching before it begins a bitmap scan.
        if columnar::ops_requests() != ops_requests {
            reserve::require();
            prepare_fetches(query);
        }
        if known_readers::may_upsert(Ref::of((*query).plannedstmt)) {
            reserve::require();
            known_readers::register_upsert(query);
        }
        if crate::ann::search::is_in_use() {
            reserve::require();
            crate::ann::search::register_scans(query);
        }
        if (*query).operation != CmdType::CMD_SELECT && !write::is_standalone() {
            reserve::require();
            write::adapt_fragment(query);
        }
        if (*query).operation == CmdType::CMD_SELECT
            && !(*(*query).estate).es_junkFilter.is_null()
            && !write::is_standalone()
        {
            reserve::require();
            write::cursors::watch(query);
        }
        if batch_sink::insert::may_concern(Ref::of(query)) && flags & EXEC_FLAG_EXPLAIN_ONLY as i32 == 0 {
            reserve::require();
            batch_sink::insert::attach(query);
        }
        if guard::begun() {
            guard::bind(query);
        }
        if guard::names::concerns((*query).plannedstmt) {
            guard::names::watch(query);
        }
        if is_counted {
            query_counters::leave();
        }
    }
}

/// # Safety
/// `query` must be valid.
#[pg_guard]
unsafe extern "C-unwind" fn before_start(query: *mut QueryDesc) {
    // Workers cannot see rows that are still in this process's memory.
    // SAFETY: a query that is about to start has a plan.
    if unsafe { (*(*query).plannedstmt).parallelModeNeeded } {
        write_buffer::flush_all();
    }
}

/// # Safety
/// `query` must be valid and started.
#[pg_guard]
unsafe extern "C-unwind" fn prepare_fetches(query: *mut QueryDesc) {
    // SAFETY: a started query has its tree of plan states.
    unsafe { compat::visit_plan_states((*query).planstate, |node| execution::fetches::prepare(ExecNode::of(node))) };
}

pub unsafe extern "C-unwind" fn executor_run(
    query: *mut QueryDesc,
    direction: ScanDirection::Type,
    count: u64,
    #[cfg(not(feature = "pg18"))] once: bool,
) {
    let next = PREVIOUS.get().and_then(|p| p.executor_run).unwrap_or(unguarded::standard_ExecutorRun);
    // SAFETY: ExecutorRun passes a started query, and `next` gets the arguments unchanged. This frame owns nothing.
    unsafe {
        let runs_to_end = count == 0 && direction == ScanDirection::ForwardScanDirection;
        // A participant sends its rows in other output styles than those of its settings.
        if runs_to_end && batch_sink::client::may_concern(Ref::of(query)) && !participant::is_active() {
            reserve::require();
            batch_sink::client::attach(query);
        }
        let measurement = if query_counters::is_active() { tracking::before_run(Ref::of(query)) } else { None };
        #[cfg(feature = "pg18")]
        run_stage(query, move || next(query, direction, count));
        #[cfg(not(feature = "pg18"))]
        run_stage(query, move || next(query, direction, count, once));
        if let Some(measurement) = &measurement {
            tracking::after_stage(Ref::of(query), measurement);
        }
    }
}

pub unsafe extern "C-unwind" fn executor_finish(query: *mut QueryDesc) {
    // SAFETY: ExecutorFinish passes a started query, whose state lives until ExecutorEnd. This frame owns nothing.
    unsafe {
        let measurement = if query_counters::is_active() { tracking::before_finish(Ref::of(query)) } else { None };
        run_stage(query, move || finish_query(query));
        if let Some(measurement) = &measurement {
            tracking::after_stage(Ref::of(query), measurement);
        }
        if query_counters::is_active() {
            query_counters::count_shards(Ref::of(query));
        }
    }
}

pub unsafe extern "C-unwind" fn executor_end(query: *mut QueryDesc) {
    let next = PREVIOUS.get().and_then(|p| p.executor_end).unwrap_or(unguarded::standard_ExecutorEnd);
    // SAFETY: the argument is passed on unchanged, and this frame owns nothing.
    unsafe { next(query) };
    if !cluster::metadata::map::is_absent() && release::take_client_query(query) && release::may_be_needed() {
        release::after_client_statement();
    }
}

/// # Safety
/// `query` must have started, and `stage` must run or finish it.
#[inline]
unsafe fn run_stage(query: *mut QueryDesc, stage: impl Fn()) {
    // SAFETY: both wrappers only need the query to live until `stage` returns, which is before ExecutorEnd.
    unsafe {
        if inherited::is_enabled() {
            timestamps::restore();
            participant::note_progress(&*query);
            query_counters::watch(query, &|| inherited::with_inherited(query, &stage));
            participant::note_progress(&*query);
        } else if query_counters::is_active() {
            query_counters::watch(query, &stage);
        } else {
            stage();
        }
    }
}

unsafe fn finish_query(query: *mut QueryDesc) {
    // SAFETY: ExecutorFinish passes a started query, whose plan and state live until ExecutorEnd. This frame owns nothing.
    unsafe {
        let finish = || {
            if !write_buffer::is_empty() || columnar::bulk::is_active() {
                before_finish(query);
            }
            let next = PREVIOUS.get().and_then(|p| p.executor_finish).unwrap_or(unguarded::standard_ExecutorFinish);
            next(query);
        };
        // End-of-statement constraints are checked here.
        match guard::names::concerns((*query).plannedstmt) {
            true => guard::names::translated(finish),
            false => finish(),
        }
        if write::remote_actions::are_queued() {
            reserve::require();
            write::remote_actions::after_finish(query);
        }
        cluster::sequences::calls::synchronize();
        if analyzed::is_instrumented(query) {
            reserve::require();
            analyzed::end(query);
        }
    }
}

/// Flushes the rows that this query has written. Those of a calling statement stay buffered, or each function call would create a stripe.
///
/// # Safety
/// `query` must be valid and started.
#[pg_guard]
unsafe extern "C-unwind" fn before_finish(query: *mut QueryDesc) {
    // SAFETY: a started query has its plan and executor state.
    unsafe {
        let writes = (*query).operation != CmdType::CMD_SELECT || (*(*query).plannedstmt).hasModifyingCTE;
        if writes {
            let cid = (*(*query).estate).es_output_cid;
            columnar::bulk::forget_command(cid);
            write_buffer::flush_command(cid);
        }
    }
}
