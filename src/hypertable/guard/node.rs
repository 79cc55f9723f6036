//! Executor callbacks of the chunk guard.

use super::gate::Gate;
use super::merge::Actions;
use super::{null_time, triggers};
use crate::execution::custom_node::{self};
use crate::pg::compat::{int_list, visit_plan_states};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::row_queue::RowQueue;
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode, Explain, Slot};
use crate::pg::ffi::unguarded;
use crate::pg::node::{Command, Ref};
use crate::pg::partition::Routing;
use crate::pg::pg_sys::{
    self, AttrNumber, CustomScan, CustomScanState, Datum, EState, ExplainState, List, ModifyTableState, PlanState,
    QueryDesc, ResultRelInfo, TupleTableSlot,
};
use pgrx::pg_guard;
use std::cell::Cell;

custom_node::row_node!(c"ChunkGuard", State, ReScanCustomScan: rescan, ExplainCustomScan: explain);

thread_local! {
    /// A guard has begun, and is not bound to its ModifyTable yet.
    static BEGUN: Cell<bool> = const { Cell::new(false) };
}

/// Whether guards have begun since the last call, so that [`bind`] has to be called.
pub fn begun() -> bool {
    BEGUN.replace(false)
}

/// The node's private state.
pub struct State {
    /// The time column of the input rows, counted from 1. It is 0 for MERGE, and for an UPDATE in which only triggers change the
    /// time.
    position: usize,
    /// Of a MERGE.
    actions: Option<Actions>,
    gate: Option<Gate>,
    /// Triggers may still give rows a time.
    has_triggers: bool,
    /// Computing input rows before earlier ones are stored has no visible effect.
    may_read_ahead: bool,
    /// The rows that have been read ahead.
    queue: Option<RowQueue>,
    /// The child has returned its last row, and must not be called again.
    is_exhausted: bool,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: `plan::add` built this plan with a list of integers, and the methods are static.
    unsafe {
        let position = int_list((*plan).custom_private).first().map_or(0, |position| *position as usize);
        let state = State {
            position,
            actions: None,
            gate: None,
            has_triggers: false,
            may_read_ahead: false,
            queue: None,
            is_exhausted: false,
        };
        custom_node::create(&raw const EXEC_METHODS.0, Some(state)).cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut EState, flags: i32) {
    // SAFETY: the executor passes the node that it is initializing, and nothing else borrows it.
    unsafe {
        let child = CustomNode::of(node).init_outer(ExecFlags(flags));
        // Rows are returned in the child's slots, or in that of the queue.
        let state = &mut (*node).ss.ps;
        state.resultops = pg_sys::ExecGetResultSlotOps(child.raw(), std::ptr::null_mut());
        (state.resultopsset, state.resultopsfixed) = (true, false);
        if !child.executor().is_rechecking() {
            BEGUN.set(true);
        }
    }
}

/// Binds the guards of a query that has just started to their ModifyTable nodes.
///
/// # Safety
/// `query` must be valid and started.
#[pg_guard]
pub unsafe extern "C-unwind" fn bind(query: *mut QueryDesc) {
    fn visit(node: *mut PlanState) {
        // SAFETY: the walker passes initialized nodes, and the methods prove that the child is a guard. Nothing runs yet, so its
        // state is not borrowed.
        unsafe {
            let Some(statement) =
                ExecNode::of(node).downcast::<ModifyTableState>().filter(|it| !it.ps.lefttree.is_null())
            else {
                return;
            };
            if let Some(guard) = custom_node::with_methods((*node).lefttree, &raw const EXEC_METHODS.0) {
                let (state, command) = (state(guard), Command::of(statement.operation));
                state.gate = Gate::new(Routing::new(statement.raw()));
                let Some(column) = state.gate.as_ref().map(|gate| gate.column() as AttrNumber) else { return };
                state.may_read_ahead = is_unobserved(statement);
                if command == Command::Merge {
                    state.actions = Some(Actions::watch(statement, column));
                }
                if command != Command::Insert {
                    state.has_triggers = triggers::watch(statement, guard, column);
                }
            }
        }
    }
    // SAFETY: a started query has an initialized plan state.
    unsafe { visit_plan_states((*query).planstate, visit) };
}

/// Whether a statement is an INSERT in which nothing can observe when a row is computed: no user functions, BEFORE triggers or RETURNING.
fn is_unobserved(statement: Ref<ModifyTableState>) -> bool {
    let plan = statement.exec_node().executor().statement();
    Command::of(statement.operation) == Command::Insert
        // A plan has an invalidation item for each user-defined function.
        && plan.is_some_and(|plan| plan.invalItems.is_null() && !plan.hasModifyingCTE && !plan.hasReturning)
        && !statement.root_target().open_table().has_before_row_triggers()
}

// PRIVATE: [executor] Finds the ModifyTable node that contains an `EPQState`.
// Check: The callers of `EvalPlanQualInit`.
/// The guard that is bound to the statement. During an EvalPlanQual recheck, `node` is an unbound copy of it.
///
/// # Safety
/// `node` must be a guard that is asked for a row.
unsafe fn guard_of(node: *mut CustomScanState) -> *mut CustomScanState {
    // SAFETY: a guard is always the child of a ModifyTable, so an active EPQ state is the `mt_epqstate` field of one.
    unsafe {
        let recheck = (*(*node).ss.ps.state).es_epq_active;
        if recheck.is_null() {
            return node;
        }
        let statement =
            recheck.byte_sub(std::mem::offset_of!(ModifyTableState, mt_epqstate)).cast::<ModifyTableState>();
        (*statement).ps.lefttree.cast()
    }
}

/// The next row. Not guarded: the child's errors skip this frame, which owns nothing.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the executor calls this for a guard that has begun. The planner chose `position` as the time column of the child's
    // rows, and the queue returns copies of those.
    unsafe {
        let queued = custom_node::try_state::<State>(node).and_then(|state| state.queue.as_ref());
        let is_queued = queued.is_some_and(|rows| rows.len() > 0);
        let mut slot = if is_queued { dequeue(node) } else { next_of_child(node) };
        let Some(&mut State { position: position @ 1.., may_read_ahead, .. }) = custom_node::try_state::<State>(node)
        else {
            return slot;
        };
        if slot.is_null() {
            return slot;
        }
        let guard = guard_of(node);
        if may_read_ahead && !is_queued && time(slot, position).is_some_and(|time| should_read_ahead(node, time)) {
            while !slot.is_null() && read_ahead(node, slot) {
                slot = next_of_child(node);
            }
            create_pending(node);
            slot = dequeue(node);
        }
        match time(slot, position) {
            None => refuse(guard, None, slot),
            Some(time) => check_time(guard, time),
        }
        slot
    }
}

/// The child's next row, null after the last. The caller must own nothing.
///
/// # Safety
/// `node` must be a guard that has begun.
#[inline]
unsafe fn next_of_child(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: `begin` initialized the child, and the state is not borrowed while the child runs.
    unsafe {
        let child = (*node).ss.ps.lefttree;
        if !(*child).chgParam.is_null() {
            unguarded::ExecReScan(child);
        }
        let is_exhausted = custom_node::try_state::<State>(node).is_some_and(|state| state.is_exhausted);
        let Some(next) = (*child).ExecProcNode.filter(|_| !is_exhausted) else { return std::ptr::null_mut() };
        let slot = next(child);
        if Slot::new(slot).is_some_and(|slot| !slot.is_empty()) {
            return slot;
        }
        if let Some(state) = custom_node::try_state::<State>(node) {
            state.is_exhausted = state.may_read_ahead;
        }
        std::ptr::null_mut()
    }
}

/// The time of a row, in a column that counts from 1. The caller must own nothing.
///
/// # Safety
/// `slot` must hold a row that has the column.
#[inline]
unsafe fn time(slot: *mut TupleTableSlot, position: usize) -> Option<Datum> {
    // SAFETY: the row has column `position`, and the arrays are filled up to it before they are read.
    unsafe {
        if ((*slot).tts_nvalid as usize) < position {
            unguarded::slot_getsomeattrs_int(slot, position as i32);
        }
        (!*(*slot).tts_isnull.add(position - 1)).then(|| *(*slot).tts_values.add(position - 1))
    }
}

/// Whether to read ahead before returning a row with this time. The caller must own nothing.
///
/// # Safety
/// `node` must be a guard, `value` a time.
#[inline]
unsafe fn should_read_ahead(node: *mut CustomScanState, value: Datum) -> bool {
    #[pg_guard]
    unsafe extern "C-unwind" fn guarded(node: *mut CustomScanState, value: Datum) -> bool {
        // SAFETY: `node` is a guard whose earlier borrow has ended, and `value` comes from the time column.
        unsafe { state(node).gate.as_mut().is_some_and(|gate| gate.should_read_ahead(value)) }
    }
    // SAFETY: `create` gave this guard its state, and `value` comes from the time column.
    unsafe {
        let gate = custom_node::try_state::<State>(node).and_then(|state| state.gate.as_ref());
        gate.is_some_and(|gate| gate.missing > 0 && !gate.is_in_last_chunk(value)) && guarded(node, value)
    }
}

/// Queues a row and records its chunk; false once enough are queued.
///
/// # Safety
/// `node` must be a guard that knows its statement, `slot` hold a row of its child.
#[pg_guard]
unsafe extern "C-unwind" fn read_ahead(node: *mut CustomScanState, slot: *mut TupleTableSlot) -> bool {
    // SAFETY: `slot` holds a row of the child with the time at `position`, and the queue's memory lives as long as the query.
    unsafe {
        let State { gate: Some(gate), queue, position, .. } = state(node) else { return false };
        let queue = queue.get_or_insert_with(|| RowQueue::new(slot, (*(*node).ss.ps.state).es_query_cxt));
        queue.push(slot);
        Slot::of(slot).deform(*position);
        gate.read_ahead(time(slot, *position), queue.len())
    }
}

/// # Safety
/// `node` must be a guard.
#[pg_guard]
unsafe extern "C-unwind" fn create_pending(node: *mut CustomScanState) {
    // SAFETY: `create` gave this guard its state, and `execute` holds no borrow of it.
    if let Some(gate) = unsafe { &mut state(node).gate } {
        gate.create_pending();
    }
}

/// # Safety
/// `node` must be a guard with queued rows.
#[pg_guard]
unsafe extern "C-unwind" fn dequeue(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: `create` gave this guard its state, and `execute` holds no borrow of it.
    let slot = unsafe { state(node) }.queue.as_mut().and_then(RowQueue::pop);
    slot.ok_or_else(|| OrochiError::Internal("could not find a row that was queued for chunk creation".into()))
        .or_raise()
}

/// The actions of the MERGE whose guard this is. Raises nothing.
///
/// # Safety
/// `node` must be a guard that knows its statement.
pub unsafe fn actions<'a>(node: *mut CustomScanState) -> Option<&'a mut Actions> {
    // SAFETY: `create` gave this guard its state, and the guard is not running while its parent projects a row.
    unsafe { custom_node::try_state::<State>(node) }.and_then(|state| state.actions.as_mut())
}

/// Ensures that a time has a chunk. The caller must own nothing.
///
/// # Safety
/// `node` must be a guard, `value` a time.
#[inline]
pub unsafe fn check_time(node: *mut CustomScanState, value: Datum) {
    // SAFETY: `create` gave this guard its state, and `value` has the type of its gate's time column.
    unsafe {
        if let Some(State { gate: Some(gate), .. }) = custom_node::try_state::<State>(node)
            && !gate.is_in_last_chunk(value)
        {
            ensure_chunk(node, value);
        }
    }
}

/// Raises a NOT NULL violation for a row without a time, where PostgreSQL would report a missing partition. `table` has the row's
/// columns; `None` for a row of the plan.
///
/// # Safety
/// `node` must be a guard that knows its statement, `row` hold a row that it writes.
#[pg_guard]
pub unsafe extern "C-unwind" fn refuse(
    node: *mut CustomScanState,
    table: Option<Ref<ResultRelInfo>>,
    row: *mut TupleTableSlot,
) {
    // SAFETY: the gate's statement is this guard's parent, which is running and about to write `row`.
    unsafe {
        if let State { gate: Some(gate), has_triggers: false, .. } = state(node)
            && gate.needs_time()
        {
            null_time::refuse(Ref::of(gate.routing.statement()), table, Slot::of(row));
        }
    }
}

/// The slow path of [`check_time`].
///
/// # Safety
/// `node` must be a guard that knows its statement, `value` a time.
#[pg_guard]
unsafe extern "C-unwind" fn ensure_chunk(node: *mut CustomScanState, value: Datum) {
    // SAFETY: `create` gave this guard its state, and `value` has the type of its gate's time column.
    unsafe {
        if let State { gate: Some(gate), .. } = state(node) {
            gate.ensure_chunk(value);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the executor rescans a guard between `begin` and `end`, so it has its state and child.
    unsafe {
        let state = state(node);
        state.queue.iter_mut().for_each(RowQueue::clear);
        state.is_exhausted = false;
        custom_node::rescan_child(node, (*node).ss.ps.lefttree);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: the executor ends a node once, and uses neither its state nor its child afterwards.
    unsafe {
        let state = state(node);
        if let Some(gate) = &mut state.gate {
            gate.routing.end();
        }
        state.queue.take().into_iter().for_each(RowQueue::end);
        triggers::forget(node);
        ExecNode::of((*node).ss.ps.lefttree).end();
        custom_node::drop_state::<State>(node);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, _ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: EXPLAIN passes its own state, and a guard that is idle and has not ended.
    unsafe {
        if (*out).analyze {
            let missing = state(node).gate.as_ref().map_or(0, |gate| gate.missing);
            Explain::of(out).integer(c"Missing Chunks", missing);
        }
    }
}
