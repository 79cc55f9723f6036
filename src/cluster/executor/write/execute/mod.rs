//! The ClusterWrite node. It performs the whole write when it is first asked for a row, and then returns the stored RETURNING rows.

mod broadcast;
mod callback;
mod constants;
mod coordinator;
mod exchange;
mod explain;
pub(super) mod insert;
mod insert_buffer;
mod merge;
mod modify;
pub(in crate::cluster) mod reads;
mod returning;
mod strategies;
mod subquery;

use super::row_store::RowStore;
use super::scope::Scope;
use super::write_plan::WritePlan;
use crate::cluster::sys::plan_map::PlanMap;
use crate::cluster::transaction::snapshot;
use crate::execution::custom_node::{self};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode, Explain};
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, NodeRef, Ref, set};
use crate::pg::pg_sys::{self, CustomScan, CustomScanState, EState, TupleTableSlot};
use crate::pg::transaction::ids::Cid;
use pgrx::pg_guard;
use std::ffi::CString;
use std::mem::ManuallyDrop;
use std::ptr::null_mut;
use std::rc::Rc;

custom_node::row_node!(c"ClusterWrite", State, ReScanCustomScan: rescan, ExplainCustomScan: explain);

thread_local! {
    static PLANS: PlanMap<WritePlan> = const { PlanMap::new() };
}

pub struct State {
    plan: Rc<WritePlan>,
    /// `None` once the write has started.
    scope: Option<Rc<Scope>>,
    cte_scans: Vec<ExecNode>,
    /// Dropped in `end` only, because an abort has already closed its file.
    returned: Option<ManuallyDrop<RowStore>>,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the executor creates nodes in the query's memory context, and the plan, a palloc'd node, outlives them.
    unsafe {
        let decode = |_| WritePlan::decode(NodeList::new((*plan).custom_private)).or_raise();
        let plan = PlanMap::get(&PLANS, Ref::of(plan), decode);
        let state = State { plan, scope: None, cte_scans: Vec::new(), returned: None };
        custom_node::create(&raw const EXEC_METHODS.0, Some(state)).cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut EState, flags: i32) {
    // SAFETY: the executor is initializing this node, which `create` has given its state.
    let (node, state) = unsafe { (CustomNode::of(node), state(node)) };
    let (executor, flags) = (node.executor(), ExecFlags(flags));
    // EvalPlanQual initializes all subplans, but never runs those that write.
    if executor.is_rechecking() {
        return;
    }
    if !node.base().plan().lefttree.is_null() {
        node.init_outer(flags);
    }
    // Rows are returned in the slot of the store.
    set!(*node, ss.ps.resultopsset = true, ss.ps.resultopsfixed = false);
    // SAFETY: the scans read CTEs of this statement, which come earlier among its subplans and so are initialized.
    let init_scan = |scan: &NodeRef| Some(unsafe { executor.init_node(scan.cast()?, flags) });
    state.cte_scans = state.plan.ctes.iter().filter_map(init_scan).collect();
    let is_shared = executor.statement().is_some_and(|statement| statement.hasModifyingCTE);
    let command_id = Cid(executor.es_output_cid);
    let scope = if is_shared { Scope::shared(executor, command_id) } else { Scope::new(command_id) };
    if let Some(snapshot) = snapshot::point(executor.es_snapshot) {
        scope.snapshot.get_or_init(|| snapshot);
    }
    state.scope = Some(scope);
    if !state.plan.statement.canSetTag {
        // A writable CTE runs even if nobody reads it.
        // PRIVATE: [executor] Adds a custom scan to `es_auxmodifytables`, so that an unread writable CTE runs.
        // Check: `ExecPostprocessPlan` only calls `ExecProcNode` on the members.
        // SAFETY: ExecutorFinish only calls ExecProcNode on the members of this list, and the node lives until then.
        unsafe { (*executor.raw()).es_auxmodifytables = pg_sys::lcons(node.raw().cast(), executor.es_auxmodifytables) };
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and cannot be re-entered because a writable CTE cannot be recursive.
    let (node, state) = unsafe { (CustomNode::of(node), state(node)) };
    if let Some(scope) = state.scope.take() {
        stack::check_depth();
        node.executor().context().run(|| {
            let columns = node.scan_slot().descriptor();
            let returned = (columns.len() > 0).then(|| RowStore::with_descriptor(columns));
            strategies::run(node.base(), &state.plan, &state.cte_scans, &scope, returned.as_ref()).or_raise();
            state.returned = returned.map(ManuallyDrop::new);
        });
    }
    state.returned.as_ref().and_then(|returned| returned.rows().next()).map_or(null_mut(), |row| row.0.raw())
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(_node: *mut CustomScanState) {
    OrochiError::Internal("ClusterWrite cannot be rescanned".into()).raise();
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: `begin` initialized these children, and the executor ends a node only once, so nothing uses them or the
    // state again.
    unsafe {
        CustomNode::of(node).base().outer().iter().chain(&state(node).cte_scans).for_each(|child| child.end());
        drop(state(node).returned.take().map(ManuallyDrop::into_inner));
        custom_node::drop_state::<State>(node);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(
    node: *mut CustomScanState,
    _ancestors: *mut pg_sys::List,
    output: *mut pg_sys::ExplainState,
) {
    // SAFETY: `output` is the running EXPLAIN. The node has its state, and is not executing.
    let (output, state) = unsafe { (Explain::of(output), state(node)) };
    for (label, value) in explain::properties(&state.plan) {
        output.text(label, &CString::new(value).unwrap_or_default());
    }
}
