//! Executor callbacks of VectorTopN.

use super::compile::compile;
use super::state::State;
use crate::execution::custom_node::{self, Methods};
use crate::monitor::counters::{self, Counter};
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::*;
use pgrx::pg_guard;

custom_node::computing_node!(c"VectorTopN", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(super::explain::explain),
    ..custom_node::NO_METHODS
});

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments.
    unsafe {
        let scan = (*node).ss.ps.plan.cast::<CustomScan>();
        let Some(child) = pointers::<Plan>((*scan).custom_plans).first().copied() else {
            OrochiError::Internal("VectorTopN has no child plan".into()).raise();
        };
        // The child is read once, forwards.
        let flags = flags & !((EXEC_FLAG_REWIND | EXEC_FLAG_BACKWARD | EXEC_FLAG_MARK) as i32);
        let child = ExecInitNode(child, estate, flags);
        (*node).custom_ps = lappend(std::ptr::null_mut(), child.cast());
        custom_node::set_state(node, compile(node, child).or_raise());
    }
}

/// The next row.
#[pg_guard]
unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: called by ExecScan with the node that `execute` passed.
    crate::pg::error::error_fields::keep(|| unsafe {
        let slot = (*scan).ss_ScanTupleSlot;
        let state = state(scan.cast());
        let estate = (*scan).ps.state;
        let forward = (*estate).es_direction >= ScanDirection::NoMovementScanDirection;
        if state.found.is_none() {
            counters::add(Counter::VectorTopNs, 1);
            // The child knows nothing of a cursor that goes backwards.
            (*estate).es_direction = ScanDirection::ForwardScanDirection;
            state.fill((*(*scan).ps.ps_ExprContext).ecxt_per_tuple_memory).or_raise();
            if !forward {
                (*estate).es_direction = ScanDirection::BackwardScanDirection;
            }
        }
        if !state.next_row(forward, slot).or_raise() {
            ExecClearTuple(slot);
        }
        slot
    })
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let state = state(node);
        let child = state.source.node;
        // The rows are the same as before if nothing changed that they depend on.
        let same = (*node).ss.ps.chgParam.is_null() && (*child).chgParam.is_null();
        match &mut state.found {
            Some(found) if same => found.rewind(),
            _ => {
                state.clear();
                custom_node::rescan_child(node, child);
            }
        }
        ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe { custom_node::end::<State>(node, |state| state.forget_files()) }
}
