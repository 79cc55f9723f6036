//! EvalPlanQual for rows on other nodes.
//!
//! PostgreSQL rechecks a concurrently updated row by running the plan below LockRows again, with one row for each table. In that run a
//! DistributedScan fetches the version that ClusterLock has recorded: see [`Source`].
//!
//! LockRows starts a recheck only if a local row has changed. ClusterRecheck, its parent, starts one if only remote rows have.

use super::remote_row::RemoteRow;
use super::row_locks;
use crate::cluster::snapshot::Point;
use crate::execution::custom_node::{self, Methods};
use crate::pg::error::error_fields;
use crate::pg::ffi::unguarded;
use crate::pg::pg_sys::{self, CustomExecMethods, CustomScan, CustomScanState, LockRowsState, NodeTag, TupleTableSlot};
use pgrx::pg_guard;
use std::rc::Rc;

custom_node::named_node!(c"ClusterRecheck", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ..custom_node::NO_METHODS
});

pub struct State {
    /// The child.
    lock_rows: *mut LockRowsState,
}

/// The ClusterLock whose current row is being rechecked. Invariant: it outlives the recheck's plan, and does not run while that does.
#[derive(Clone, Copy)]
pub struct Source(*mut CustomScanState);

impl Source {
    /// `None` unless the executor state is that of a recheck above a ClusterLock.
    ///
    /// # Safety
    /// The result must not outlive `estate`.
    pub unsafe fn of(estate: *mut pg_sys::EState) -> Option<Self> {
        // SAFETY: only a LockRows has a ClusterLock as its plan for rechecks, and the EPQState is a field of its state.
        unsafe {
            let recheck = (*estate).es_epq_active;
            let plan = recheck.as_ref().filter(|recheck| (*recheck.parentestate).es_epq_active.is_null())?.plan;
            let is_ours = plan.as_ref()?.type_ == NodeTag::T_CustomScan
                && std::ptr::eq((*plan.cast::<CustomScan>()).methods, &raw const row_locks::SCAN_METHODS.0);
            is_ours.then(|| {
                let parent = recheck.byte_sub(std::mem::offset_of!(LockRowsState, lr_epqstate)).cast::<LockRowsState>();
                Self((*parent).ps.lefttree.cast())
            })
        }
    }

    fn state(&self) -> &row_locks::State {
        // SAFETY: the type's invariant.
        unsafe { row_locks::state(self.0) }
    }

    pub fn point(self) -> Option<Rc<Point>> {
        self.state().point.clone()
    }

    /// Whether the row has a part from the table with this range table index.
    pub fn covers(self, relation: pg_sys::Index) -> bool {
        self.state().marks.iter().any(|mark| mark.relation == relation)
    }

    /// That part, unless it is on this node or an outer join has set it to null.
    pub fn remote_row(self, relation: pg_sys::Index) -> Option<RemoteRow> {
        self.state().marks.iter().find(|mark| mark.relation == relation)?.row
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: core creates nodes in the query's memory context.
    unsafe { custom_node::create::<State>(&raw const EXEC_METHODS.0, None).cast() }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: core has initialised the node from our plan, whose child is a LockRows.
    unsafe {
        (*node).ss.ps.lefttree = pg_sys::ExecInitNode((*(*node).ss.ps.plan).lefttree, estate, flags);
        // Rows come in the slots of the child or of the recheck.
        ((*node).ss.ps.resultopsset, (*node).ss.ps.resultopsfixed) = (true, false);
        custom_node::set_state(node, State { lock_rows: (*node).ss.ps.lefttree.cast() });
    }
}

/// Not guarded: errors of the child pass through this frame, which owns nothing.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and its child is a LockRows above a ClusterLock.
    unsafe {
        let child = (*node).ss.ps.lefttree;
        let has_row =
            |slot: *mut TupleTableSlot| !slot.is_null() && u32::from((*slot).tts_flags) & pg_sys::TTS_FLAG_EMPTY == 0;
        loop {
            if !(*child).chgParam.is_null() {
                unguarded::ExecReScan(child);
            }
            let Some(next) = (*child).ExecProcNode else { return std::ptr::null_mut() };
            let slot = next(child);
            if !has_row(slot) {
                return slot;
            }
            let slot = recheck(node, slot);
            if has_row(slot) {
                return slot;
            }
        }
    }
}

/// The row with the latest versions of its parts; none if it no longer qualifies.
///
/// # Safety
/// `node` must have begun, and its child must have just returned `slot`.
#[pg_guard]
unsafe extern "C-unwind" fn recheck(node: *mut CustomScanState, slot: *mut TupleTableSlot) -> *mut TupleTableSlot {
    // SAFETY: the last steps of ExecLockRows, which has stored the locked local rows in the EPQState.
    error_fields::keep(|| unsafe {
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
    })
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
        pg_sys::ExecEndNode((*node).ss.ps.lefttree);
        custom_node::drop_state::<State>(node);
    }
}
