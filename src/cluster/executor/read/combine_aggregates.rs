//! CombineAggregates returns the rows or batches of the coordinator's aggregation unchanged.
//!
//! The plan above it looks for the query's own calls, such as `count(DISTINCT x)`, but its child has computed them as other
//! expressions, such as a sum of the nodes' counts. The node declares the query's calls as its columns.

use crate::execution::batch_node::{self, Batch, BatchNode, Producer, state_of};
use crate::execution::batch_path::{batch_cost, produces_batches, vectorizable};
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource, scan_columns, set_scan_columns};
use crate::execution::{Source, custom_node, kinds_of};
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecFlags, Slot, pass_through};
use crate::pg::node::{PlannerRel, Ref, set};
use crate::pg::pg_sys::{self, CustomScan, CustomScanState, Path, PathTarget, TupleTableSlot};
use pgrx::pg_guard;
use std::result::Result;

custom_node::row_node!(lazy c"CombineAggregates", State, ReScanCustomScan: rescan);

static PATH_TYPE: PathType<Declaration> = PathType::new(NAME, &SCAN_METHODS);

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &PATH_TYPE.methods,
    state: state_of::<State>,
    always: false,
    aggregates: false,
    fallback_reason: |_, _| None,
};

/// Once, in `_PG_init`.
pub fn init() {
    register();
    batch_node::register(&BATCH_NODE);
}

#[derive(Clone, Copy)]
struct Declaration;

impl Payload for Declaration {
    fn plan(self, scan: Ref<CustomScan>, PlanSource { path, .. }: PlanSource) {
        set_scan_columns(scan, path.as_path().target().expressions());
    }
}

/// `child` must return the values of `target`, in the same order.
pub fn path(rel: PlannerRel, child: Ref<Path>, target: Ref<PathTarget>) -> Ref<Path> {
    let path = PATH_TYPE.create(rel, &[child], Declaration);
    // The node does not project.
    set!(
        path,
        base.flags = 0u32,
        batch_cost = batch_cost(child),
        batches = produces_batches(child),
        target = vectorizable(target)
    );
    set!(
        path.header(),
        pathtarget = target,
        rows = child.rows,
        startup_cost = child.startup_cost,
        total_cost = child.total_cost
    );
    path.header()
}

pub struct State {
    source: Source,
}

impl Producer for State {
    fn next_batch(&mut self, _: CustomNode, _: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        self.source.next()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: core has initialized the node, which `create` has allocated for this state type.
    unsafe {
        let node = CustomNode::of(node);
        pass_through::declare_any_slot(node);
        let child = node.init_children(ExecFlags(flags))[0];
        let source = Source::of_child(child, kinds_of(&scan_columns(node.plan())));
        custom_node::set_state(node.raw(), State { source });
    }
}

/// Not guarded: errors of the child pass through this frame, which owns nothing.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and its child does not use its state.
    let row =
        unsafe { custom_node::try_state::<State>(node).and_then(|state| pass_through::next_row(state.source.node)) };
    row.map_or(std::ptr::null_mut(), Slot::raw)
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the node has begun and is not running, so nothing else borrows its state.
    let (node, state) = unsafe { (CustomNode::of(node), state(node)) };
    state.source.restart();
    node.base().rescan_child(state.source.node);
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core ends a node once, after it has begun.
    unsafe { custom_node::end::<State>(node, |_| ()) };
}
