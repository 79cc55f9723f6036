//! Registration and initialization of VectorSort.

use super::keys::KeyPlan;
use super::operator::{self, State, next};
use super::plan::SortPlan;
use super::state::Sort;
use crate::execution::batch_node::BatchNode;
use crate::execution::custom_node::{self, Methods};
use crate::pg::pg_sys::{CustomExecMethods, CustomPathMethods, CustomScanState, EState};
use pgrx::pg_guard;

custom_node::computing_node!(c"VectorSort", State, &BATCH_NODE);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    ..operator::METHODS
});

pub static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: NAME.as_ptr(),
    PlanCustomPath: Some(super::path::plan),
    ReparameterizeCustomPathByChild: None,
});

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &PATH_METHODS,
    always: true,
    aggregates: false,
    // SAFETY: called only with nodes of this kind that have begun.
    gives: |node| unsafe { state(node) }.gives_batches(),
    next: operator::next_batch,
    complete: |_, _, _, _| Ok(()),
    // Whether a row is returned can depend on other rows, so no filter is pushed down.
    lineage: Some(|_, _, _| None),
    instead: |_, _| None,
};

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut EState, flags: i32) {
    // SAFETY: core calls this in the query's memory context, with a plan that was made from this node's path.
    unsafe {
        operator::begin(node, flags, |setup| {
            let plan = SortPlan::decode(setup.plan.custom_private);
            let keys = KeyPlan::compile_all(&plan.keys, &setup.columns);
            Ok(Box::new(Sort::new(plan, keys, setup.child)))
        });
    }
}
