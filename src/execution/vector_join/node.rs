//! Executor callbacks of VectorJoin.

use super::build::Contexts;
use super::compile::compile;
use super::state::State;
use super::{fallback, key_filters, planning};
use crate::execution::batch_node::{Batch, BatchNode};
use crate::execution::custom_node::{self, Methods};
use crate::execution::shared_state;
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::result::Result;

custom_node::computing_node!(c"VectorJoin", State, &BATCH_NODE);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    EstimateDSMCustomScan: Some(shared_state::estimate),
    InitializeDSMCustomScan: Some(shared_state::initialize::<State>),
    ReInitializeDSMCustomScan: Some(shared_state::reinitialize::<State>),
    InitializeWorkerCustomScan: Some(shared_state::initialize_worker::<State>),
    ShutdownCustomScan: Some(shared_state::shutdown::<State>),
    ExplainCustomScan: Some(super::explain::explain),
    ..custom_node::NO_METHODS
});

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &planning::PATH_METHODS,
    always: false,
    aggregates: false,
    gives: |_| true,
    next: next_batch,
    // All columns are there at once.
    complete: |_, _, _, _| Ok(()),
    lineage: Some(key_filters::lineage),
    instead: fallback::reason,
};

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments; the lists are as plan.rs made them.
    unsafe {
        let scan = (*node).ss.ps.plan.cast::<CustomScan>();
        let &[probe, build] = pointers::<Plan>((*scan).custom_plans).as_slice() else {
            OrochiError::Internal("VectorJoin requires two child plans".into()).raise();
        };
        let probe = ExecInitNode(probe, estate, flags);
        let build = ExecInitNode(build, estate, flags);
        (*node).custom_ps = lappend(lappend(std::ptr::null_mut(), probe.cast()), build.cast());
        custom_node::set_state(node, compile(node, probe, build).or_raise());
    }
}

/// # Safety
/// `node` must have begun.
unsafe fn contexts(node: *mut CustomScanState) -> Contexts {
    // SAFETY: the caller's promise.
    unsafe {
        Contexts {
            query: (*(*node).ss.ps.state).es_query_cxt,
            batch: (*(*node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory,
            area: (*(*node).ss.ps.state).es_query_dsa,
        }
    }
}

/// The next batch of a join that has rows; `None` at the end.
///
/// # Safety
/// As [`BatchNode`] says.
unsafe fn next_batch(
    node: *mut CustomScanState,
    _wanted: &dyn Fn(usize) -> bool,
) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let search = || {
            let state = state(node);
            let batch = state.next_output(contexts(node));
            if let Some(instrument) = (*node).ss.ps.instrument.as_mut() {
                instrument.nfiltered1 += std::mem::take(&mut state.removed) as f64;
            }
            batch
        };
        custom_node::instrumented(node.cast(), search, |batch| batch.rows.count())
    }
}

/// The next row.
#[pg_guard]
unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: called by ExecScan with the node that `execute` passed.
    crate::pg::error::error_fields::keep(|| unsafe {
        let node = scan.cast::<CustomScanState>();
        let slot = (*scan).ss_ScanTupleSlot;
        state(node).next_row(slot, contexts(node)).or_raise();
        slot
    })
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let state = state(node);
        let changed = (*node).ss.ps.chgParam;
        // Of the build side nothing has to be read again if neither its rows nor its keys depend on a parameter that has changed.
        let params =
            bms_overlap((*(*state.build.source.node).plan).allParam, changed) || bms_overlap(state.key_params, changed);
        let build_again = state.together || params || !(*state.build.source.node).chgParam.is_null();
        let (probe, build) = (state.probe.source.node, state.build.source.node);
        state.restart(build_again);
        state.probe.source.restart();
        custom_node::rescan_child(node, probe);
        if state.phase == super::state::Phase::Build {
            state.build.source.restart();
            custom_node::rescan_child(node, build);
        }
        ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe { custom_node::end::<State>(node, |state| state.spill.forget()) }
}
