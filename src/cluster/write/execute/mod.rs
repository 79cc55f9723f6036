//! The ClusterWrite node. It performs the whole write when it is first asked for a row, and then returns the stored RETURNING rows.

mod broadcast;
pub mod callback;
mod constants;
mod coordinator;
mod exchange;
mod explain;
pub mod insert;
mod insert_buffer;
mod merge;
mod modify;
mod returning;
mod strategies;
mod subquery;

use super::row_store::{Row, RowStore};
use super::scope::Scope;
use super::write_plan::WritePlan;
use crate::cluster::map;
use crate::cluster::snapshot::{self, Point, Reads};
use crate::execution::custom_node::{self, Methods};
use crate::pg::compat::pointers;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::stack;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{
    self, CustomExecMethods, CustomScan, CustomScanState, EState, NodeTag, Plan, PlanState, PlannedStmt, TupleTableSlot,
};
use pgrx::pg_guard;
use std::mem::ManuallyDrop;
use std::rc::Rc;

custom_node::named_node!(c"ClusterWrite", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(explain),
    ..custom_node::NO_METHODS
});

pub struct State {
    plan: WritePlan,
    /// `None` once the write has started.
    scope: Option<Rc<Scope>>,
    cte_scans: Vec<Ref<PlanState>>,
    /// Keeps the snapshots on other nodes for queries that are planned during execution.
    snapshots: Option<Rc<Point>>,
    /// Dropped in `end` only, because an abort has already closed its file.
    returned: Option<ManuallyDrop<RowStore>>,
}

/// Makes a statement take its snapshots on other nodes before it writes, if it may read them afterwards.
///
/// # Safety
/// `statement` must be a finished plan.
pub unsafe fn extend_reads(statement: *const PlannedStmt, reads: &mut Reads) -> Result<(), OrochiError> {
    // SAFETY: subplans are plans or null, and the methods identify the nodes that hold a write plan.
    unsafe {
        let statement = &*statement;
        if statement.commandType == pg_sys::CmdType::CMD_SELECT && !statement.hasModifyingCTE {
            return Ok(());
        }
        for top in pointers::<Plan>(statement.subplans).into_iter().chain([statement.planTree]) {
            let scan = top.cast::<CustomScan>();
            if top.is_null()
                || (*top).type_ != NodeTag::T_CustomScan
                || !std::ptr::eq((*scan).methods, &raw const SCAN_METHODS.0)
            {
                continue;
            }
            let plan = WritePlan::decode((*scan).custom_private)?;
            reads.repeats |= reads.scans > 0 && (statement.hasModifyingCTE || plan.is_unbatched);
            if plan.reads_late {
                reads.nodes.extend(map::current()?.iter().flat_map(|map| map.others()).map(|node| (node.id, 0)));
                reads.repeats = true;
            }
        }
    }
    Ok(())
}

#[pg_guard]
unsafe extern "C-unwind" fn create(plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the executor creates nodes in the query's memory context, and the plan outlives them.
    unsafe {
        let plan = WritePlan::decode((*plan).custom_private).or_raise();
        let state = State { plan, scope: None, cte_scans: Vec::new(), snapshots: None, returned: None };
        custom_node::create(&raw const EXEC_METHODS.0, Some(state)).cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: the executor's arguments. The CTEs that the node reads come earlier among the subplans, so they are initialised.
    unsafe {
        // EvalPlanQual initialises all subplans, but never runs those that write.
        if !(*estate).es_epq_active.is_null() {
            return;
        }
        (*node).ss.ps.lefttree = pg_sys::ExecInitNode((*(*node).ss.ps.plan).lefttree, estate, flags);
        // Rows are returned in the slot of the store.
        ((*node).ss.ps.resultopsset, (*node).ss.ps.resultopsfixed) = (true, false);
        let (state, command_id) = (state(node), (*estate).es_output_cid);
        state.cte_scans =
            state.plan.ctes.iter().map(|scan| Ref::of(pg_sys::ExecInitNode(scan.raw(), estate, flags))).collect();
        state.snapshots = snapshot::point((*estate).es_snapshot);
        state.scope = Some(if (*(*estate).es_plannedstmt).hasModifyingCTE {
            Scope::shared(Ref::of(estate), command_id)
        } else {
            Scope::new(command_id)
        });
        if !state.plan.statement.canSetTag {
            // A writable CTE runs even if nobody reads it.
            (*estate).es_auxmodifytables = pg_sys::lcons(node.cast(), (*estate).es_auxmodifytables);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and cannot be re-entered because a writable CTE cannot be recursive.
    error_fields::keep(|| unsafe {
        let state = state(node);
        if let Some(scope) = state.scope.take() {
            stack::check_depth();
            let previous = pg_sys::MemoryContextSwitchTo((*(*node).ss.ps.state).es_query_cxt);
            let columns = (*(*node).ss.ss_ScanTupleSlot).tts_tupleDescriptor;
            let returned = ((*columns).natts > 0).then(|| RowStore::with_descriptor(columns));
            strategies::run(Ref::of(node.cast()), &state.plan, &state.cte_scans, &scope, returned.as_ref()).or_raise();
            state.returned = returned.map(ManuallyDrop::new);
            pg_sys::MemoryContextSwitchTo(previous);
        }
        state.returned.as_ref().and_then(|returned| returned.rows().next()).map_or(std::ptr::null_mut(), Row::slot)
    })
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(_node: *mut CustomScanState) {
    OrochiError::Internal("ClusterWrite cannot be rescanned".into()).raise();
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: ends what `begin` has initialised; ExecEndNode accepts null.
    unsafe {
        pg_sys::ExecEndNode((*node).ss.ps.lefttree);
        state(node).cte_scans.iter().for_each(|scan| pg_sys::ExecEndNode(scan.raw()));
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
    // SAFETY: the node has begun, and both strings are terminated.
    unsafe {
        for (label, value) in explain::properties(&state(node).plan) {
            pg_sys::ExplainPropertyText(
                label.as_ptr(),
                std::ffi::CString::new(value).unwrap_or_default().as_ptr(),
                output,
            );
        }
    }
}
