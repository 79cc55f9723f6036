//! Executor callbacks of VectorUnnest.

use super::planning;
use super::state::State;
use crate::execution::batch_node::{Batch, BatchNode, Keys};
use crate::execution::custom_node::{self, Methods};
use crate::execution::explain_fallback;
use crate::pg::compat::{explains_tables, list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::result::Result;

custom_node::computing_node!(c"VectorUnnest", State, &BATCH_NODE);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(explain),
    ..custom_node::NO_METHODS
});

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &planning::PATH_METHODS,
    always: false,
    aggregates: false,
    gives: |_| true,
    next: next_batch,
    complete: |_, _, _, _| Ok(()),
    lineage: Some(lineage),
    instead,
};

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: the executor passes a node of this kind, whose plan has one child.
    unsafe {
        let child =
            ExecInitNode(pointers::<Plan>((*(*node).ss.ps.plan.cast::<CustomScan>()).custom_plans)[0], estate, flags);
        (*node).custom_ps = list([child]);
        custom_node::set_state(node, State::new(node, child).or_raise());
    }
}

unsafe fn next_batch(
    node: *mut CustomScanState,
    _wanted: &dyn Fn(usize) -> bool,
) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: `BatchNode` passes a node of this kind that has begun.
    unsafe { custom_node::instrumented(node.cast(), || state(node).next_batch(), |batch| batch.rows.count()) }
}

unsafe fn lineage(node: *mut CustomScanState, column: usize, keys: Option<Keys>) -> Option<(*mut PlanState, usize)> {
    // SAFETY: `BatchNode` passes a node of this kind that has begun.
    let source = unsafe { &state(node).source };
    (keys.is_some() && column < source.kinds.len()).then_some((source.node, column))
}

unsafe fn instead(plan: *mut Plan, _statement: *mut PlannedStmt) -> Option<&'static str> {
    // SAFETY: `BatchNode` passes a node of a finished plan.
    (unsafe { (*plan).type_ } == NodeTag::T_ProjectSet).then_some("a set-returning function in the target list")
}

#[pg_guard]
unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: ExecScan passes this node, which has begun.
    crate::pg::error::error_fields::keep(|| unsafe {
        state(scan.cast()).next_row((*scan).ss_ScanTupleSlot).or_raise();
        (*scan).ss_ScanTupleSlot
    })
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the executor passes a node of this kind that has begun.
    unsafe {
        state(node).restart();
        custom_node::rescan_child(node, state(node).source.node);
        ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: the executor ends a node once, before it frees the expression contexts.
    unsafe { custom_node::end::<State>(node, State::restart) }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: EXPLAIN passes a node of this kind that has begun, whose first expression is the call.
    unsafe {
        let context = set_deparse_context_plan((*out).deparse_cxt, (*node).ss.ps.plan, ancestors);
        let expressions = pointers::<Node>((*(*node).ss.ps.plan.cast::<CustomScan>()).custom_exprs);
        let texts: Vec<_> = expressions
            .into_iter()
            .map(|expression| deparse_expression(expression, context, explains_tables(out), false))
            .collect();
        ExplainPropertyText(c"Join Type".as_ptr(), if state(node).is_left { c"Left" } else { c"Inner" }.as_ptr(), out);
        ExplainPropertyText(c"Function Call".as_ptr(), texts[0], out);
        if texts.len() > 1 {
            ExplainPropertyList(c"Join Filter".as_ptr(), list(texts[1..].iter().copied()), out);
        }
        explain_fallback::explain(node, ancestors, out, false);
    }
}
