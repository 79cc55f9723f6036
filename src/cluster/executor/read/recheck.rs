//! EvalPlanQual for rows on other nodes.
//!
//! PostgreSQL rechecks a concurrently updated row by running the plan below LockRows again, with one row for each table. In that run a
//! DistributedScan fetches the version that ClusterLock has recorded: see [`Source`].
//!
//! LockRows starts a recheck only if a local row has changed. ClusterRecheck, its parent, starts one if only remote rows have.

use super::remote_row::RemoteRow;
use super::row_locks;
use crate::cluster::transaction::snapshot::DistributedSnapshot;
use crate::execution::custom_node::{self};
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode, Executor, Slot, pass_through};
use crate::pg::node::{Command, PlanView, Ref, field};
use crate::pg::pg_sys::{self, CustomScanState, JoinType, LockRowsState, Plan, TupleTableSlot};
use pgrx::pg_guard;
use std::rc::Rc;

custom_node::row_node!(lazy c"ClusterRecheck", State, ReScanCustomScan: rescan);

pub struct State {
    /// The child.
    lock_rows: *mut LockRowsState,
}

/// Whether this is a recheck for a MERGE that needs the one source row which its target was joined with.
///
/// A DistributedScan returns all its rows instead, and PostgreSQL looks only at the join's first result. An outer join may begin with
/// an unmatched source row, and the target would then count as not matched.
pub fn needs_source_row(executor: Executor) -> bool {
    let (Some(recheck), Some(statement)) = (field!(executor.es_epq_active), executor.statement()) else { return false };
    let may_be_in_cte = statement.hasModifyingCTE && pg_sys::PG_VERSION_NUM >= 170_000;
    if statement.command() != Command::Merge && !may_be_in_cte {
        return false;
    }
    let mut plans = std::iter::successors(field!(recheck.plan), |plan| field!(plan.lefttree));
    plans.find_map(may_begin_unmatched).unwrap_or(false)
}

/// `None` unless the plan is a join.
fn may_begin_unmatched(plan: Ref<Plan>) -> Option<bool> {
    let kind = match plan.view() {
        // It returns its unmatched rows last.
        PlanView::HashJoin(hash) if hash.join.jointype == JoinType::JOIN_RIGHT => return Some(false),
        PlanView::HashJoin(hash) => hash.join.jointype,
        PlanView::MergeJoin(merge) => merge.join.jointype,
        PlanView::NestLoop(nested) => nested.join.jointype,
        _ => return None,
    };
    Some(matches!(kind, JoinType::JOIN_LEFT | JoinType::JOIN_RIGHT | JoinType::JOIN_FULL))
}

/// The ClusterLock whose current row is being rechecked. Invariant: it outlives the recheck's plan, and does not run while that does.
#[derive(Clone, Copy)]
pub struct Source(*mut CustomScanState);

impl Source {
    // PRIVATE: [executor] Finds the LockRows node that contains an `EPQState`.
    // Check: The callers of `EvalPlanQualInit`.
    /// `None` unless the executor state is that of a recheck above a ClusterLock.
    pub fn of(executor: Executor) -> Option<Self> {
        let recheck = field!(executor.es_epq_active)?;
        if Executor::from(field!(recheck.parentestate)?).is_rechecking() {
            return None;
        }
        field!(recheck.plan)?.as_custom(&row_locks::SCAN_METHODS.0)?;
        // SAFETY: only a LockRows has a ClusterLock as its plan for rechecks, and the EPQState is a field of its state.
        unsafe {
            let parent =
                recheck.raw().byte_sub(std::mem::offset_of!(LockRowsState, lr_epqstate)).cast::<LockRowsState>();
            Some(Self((*parent).ps.lefttree.cast()))
        }
    }

    fn state(&self) -> &row_locks::State {
        // SAFETY: `of` has checked that the node is a ClusterLock, which does not run during its recheck.
        unsafe { row_locks::state(self.0) }
    }

    pub fn point(self) -> Option<Rc<DistributedSnapshot>> {
        self.state().point.clone()
    }

    /// Whether the row has a part from the table with this range table index.
    pub fn covers(self, relation: u32) -> bool {
        self.state().marks.iter().any(|mark| mark.relation == relation)
    }

    /// That part, unless it is on this node or an outer join has set it to null.
    pub fn remote_row(self, relation: u32) -> Option<RemoteRow> {
        self.state().marks.iter().find(|mark| mark.relation == relation)?.row
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: core has initialised the node from our plan, whose child is a LockRows.
    unsafe {
        let node = CustomNode::of(node);
        let child = node.init_outer(ExecFlags(flags));
        // Rows come in the slots of the child or of the recheck.
        pass_through::declare_any_slot(node);
        custom_node::set_state(node.raw(), State { lock_rows: child.raw().cast() });
    }
}

/// Not guarded: errors of the child pass through this frame, which owns nothing.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and its child is a LockRows above a ClusterLock.
    unsafe {
        let child = CustomNode::of(node).base().outer();
        while let Some(row) = child.and_then(|child| pass_through::next_row(child)) {
            if let Some(latest) = Slot::new(recheck(node, row.raw())).and_then(Slot::non_empty) {
                return latest.raw();
            }
        }
        std::ptr::null_mut()
    }
}

// PRIVATE: [executor] Starts a recheck with the `EPQState` of a LockRows node, and sets its `origslot`.
// Check: The last steps of `ExecLockRows`.
/// The row with the latest versions of its parts; none if it no longer qualifies.
///
/// # Safety
/// `node` must have begun, and its child must have just returned `slot`.
#[pg_guard]
unsafe extern "C-unwind" fn recheck(node: *mut CustomScanState, slot: *mut TupleTableSlot) -> *mut TupleTableSlot {
    // SAFETY: the last steps of ExecLockRows, which has stored the locked local rows in the EPQState.
    unsafe {
        let parent = state(node).lock_rows;
        let locked = row_locks::state((*parent).ps.lefttree.cast());
        // A row in another slot is the result of the recheck of LockRows.
        if locked.current != slot || !locked.marks.iter().any(|mark| mark.row.is_some_and(|row| row.is_updated)) {
            return slot;
        }
        let state = &raw mut (*parent).lr_epqstate;
        pg_sys::EvalPlanQualBegin(state);
        (*state).origslot = slot;
        pg_sys::EvalPlanQualNext(state)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the node has begun, and has this child.
    unsafe { custom_node::rescan_child(node, (*node).ss.ps.lefttree) };
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core ends a node once, after it has begun.
    unsafe {
        ExecNode::of((*node).ss.ps.lefttree).end();
        custom_node::drop_state::<State>(node);
    }
}
