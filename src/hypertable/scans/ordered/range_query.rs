//! Plans and runs the query for one time range.
//!
//! It is part of a statement that has been routed, checked and counted, so it bypasses the hooks around the planner and the executor.

use crate::cluster::sys::privileges;
use crate::columnar::rewrites;
use crate::columnar::stripe::summaries;
use crate::execution::{fetches, packed_scan, planning::note_scans};
use crate::hypertable::scans::{self, Allowed};
use crate::hypertable::span::Span;
use crate::pg::compat;
use crate::pg::executor::{ExecNode, Executor, Slot};
use crate::pg::node::build::{Strategy, constant};
use crate::pg::node::{Ref, bigint, construct, set};
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, LimitOption, Query};
use std::ptr::null_mut;

/// A copy of a plan's query for the first rows of a span.
pub fn restrict(query: Ref<Query>, span: Span, limit: usize) -> Ref<Query> {
    let query = query.copy();
    let bounds = query.outputs().take(1).map(Ref::value).flat_map(|time| {
        [(Strategy::GreaterEqual, span.first), (Strategy::LessEqual, span.last)]
            .map(|(strategy, tick)| strategy.apply(time, constant(time.result_type(), tick)))
    });
    let from = construct::from([construct::table_ref(1)], query.where_clause().into_iter().chain(bounds));
    set!(query, jointree = from, limitCount = bigint(limit as i64), limitOption = LimitOption::LIMIT_OPTION_COUNT);
    query
}

// PRIVATE: [planner] Plans and runs a query without the planner and executor hooks, also those of other extensions.
// Check: New steps in `planner`, `ExecutorStart` and `standard_ExecutorRun`.
/// Consumes a query, with the snapshot and parameters of `outer`. The plan is left in the current memory context.
pub fn run(query: Ref<Query>, outer: Executor, row: &mut dyn FnMut(Slot)) {
    let (text, parameters) = (outer.es_sourceText, outer.es_param_list_info);
    // SAFETY: the outer plan has locked the table and registered the snapshot. The executor's steps are called in their order, and
    // an abort cleans up after an error.
    unsafe {
        pg_sys::PushActiveSnapshot(outer.es_snapshot);
        let (allowed, has_scans) = (scans::allow(Allowed::Nothing), note_scans(false));
        let plan = pg_sys::standard_planner(query.raw(), text, 0, parameters);
        scans::allow(allowed);
        note_scans(has_scans);
        summaries::forget_lists();
        (*plan).jitFlags = 0;
        pg_guard_ffi_boundary(|| packed_scan::planning::replace_scans(plan));
        pg_guard_ffi_boundary(|| privileges::waive_checked_privileges(plan));
        let (snapshot, receiver) = (pg_sys::GetActiveSnapshot(), pg_sys::None_Receiver);
        let running = pg_sys::CreateQueryDesc(plan, text, snapshot, null_mut(), receiver, parameters, null_mut(), 0);
        pg_sys::standard_ExecutorStart(running, 0);
        if rewrites::may_concern(snapshot) {
            pg_guard_ffi_boundary(|| rewrites::check_query(running));
        }
        compat::visit_plan_states((*running).planstate, |node| fetches::prepare(ExecNode::of(node)));
        let root = ExecNode::of((*running).planstate);
        root.executor().context().run(|| std::iter::from_fn(|| root.next_row()).for_each(row));
        pg_sys::standard_ExecutorFinish(running);
        pg_sys::standard_ExecutorEnd(running);
        pg_sys::FreeQueryDesc(running);
        pg_sys::PopActiveSnapshot();
    }
}
