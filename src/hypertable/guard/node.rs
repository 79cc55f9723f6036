//! Executor callbacks of the chunk guard.

use super::gate::Gate;
use super::merge::Actions;
use super::{triggers, untimed};
use crate::execution::custom_node::{self, Methods};
use crate::pg::compat::{int_list, visit_plan_states};
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::row_queue::RowQueue;
use crate::pg::ffi::unguarded;
use crate::pg::memory::tracked_local;
use crate::pg::partition::Routing;
use crate::pg::pg_sys::*;
use crate::pg::{Rel, pg_sys};
use pgrx::pg_guard;
use std::cell::Cell;

custom_node::named_node!(c"ChunkGuard", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(explain),
    ..custom_node::NO_METHODS
});

tracked_local! {
    /// A guard has begun, and does not know its statement yet.
    static BEGUN: Cell<bool> = const { Cell::new(false) };
}

/// Whether guards have begun since the last call, so that [`bind`] has to be called.
pub fn begun() -> bool {
    BEGUN.is_used() && BEGUN.replace(false)
}

/// What the node knows besides core's part.
pub struct State {
    /// Which column of the rows has the time, from 1. Those of a MERGE do not have it, nor those of an UPDATE that only triggers give another time: 0.
    place: usize,
    /// Of a MERGE.
    actions: Option<Actions>,
    gate: Option<Gate>,
    /// Triggers may still give rows a time.
    triggered: bool,
    /// Nobody would notice if rows of the child were computed before earlier ones are stored.
    may_look_ahead: bool,
    /// Such rows.
    ahead: Option<RowQueue>,
    /// The child has said that there are no more, which it need not say twice.
    is_exhausted: bool,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: core makes nodes in the memory of the query, from plans of ours.
    unsafe {
        let place = int_list((*plan).custom_private).first().map_or(0, |place| *place as usize);
        let state = State {
            place,
            actions: None,
            gate: None,
            triggered: false,
            may_look_ahead: false,
            ahead: None,
            is_exhausted: false,
        };
        custom_node::create(&raw const EXEC_METHODS.0, Some(state)).cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments. Rows are handed on in the child's slots, or in that of the queue.
    unsafe {
        let state = &mut (*node).ss.ps;
        let child = ExecInitNode((*state.plan).lefttree, estate, flags);
        state.lefttree = child;
        state.resultops = ExecGetResultSlotOps(child, std::ptr::null_mut());
        (state.resultopsset, state.resultopsfixed) = (true, false);
        if (*estate).es_epq_active.is_null() {
            BEGUN.set(true);
        }
    }
}

/// Tells the guards of a query, which has just begun, where their rows go.
///
/// # Safety
/// `query` must be valid and started.
#[pg_guard]
pub unsafe extern "C-unwind" fn bind(query: *mut QueryDesc) {
    fn visit(node: *mut PlanState) {
        // SAFETY: a valid node of the type that its tag says; nothing runs yet.
        unsafe {
            if (*node).type_ != NodeTag::T_ModifyTableState || (*node).lefttree.is_null() {
                return;
            }
            if let Some(guard) = custom_node::with_methods((*node).lefttree, &raw const EXEC_METHODS.0) {
                let (state, statement) = (state(guard), node.cast::<ModifyTableState>());
                state.gate = Gate::new(Routing::new(statement));
                let Some(column) = state.gate.as_ref().map(|gate| gate.column() as AttrNumber) else { return };
                state.may_look_ahead = is_unobserved(statement);
                if (*statement).operation == CmdType::CMD_MERGE {
                    state.actions = Some(Actions::watch(statement, column));
                }
                if (*statement).operation != CmdType::CMD_INSERT {
                    state.triggered = triggers::watch(statement, guard, column);
                }
            }
        }
    }
    // SAFETY: the caller's promise.
    unsafe { visit_plan_states((*query).planstate, visit) };
}

/// Whether a statement inserts rows without anything that could tell when they were computed: functions of users, triggers before them, RETURNING.
///
/// # Safety
/// `statement` must have begun.
unsafe fn is_unobserved(statement: *mut ModifyTableState) -> bool {
    // SAFETY: the caller's promise. A plan lists the functions that are not PostgreSQL's own, to be made anew when they change.
    unsafe {
        let plan = &*(*(*statement).ps.state).es_plannedstmt;
        let table = Rel::new((*(*statement).rootResultRelInfo).ri_RelationDesc);
        (*statement).operation == CmdType::CMD_INSERT
            && plan.invalItems.is_null()
            && !plan.hasModifyingCTE
            && !plan.hasReturning
            && !table.has_before_row_triggers()
    }
}

/// The guard of the statement that a node belongs to: another one if the node makes a row anew that somebody else has changed while the statement waited (EvalPlanQual).
///
/// # Safety
/// `node` must be a guard that is asked for a row.
unsafe fn guard_of(node: *mut CustomScanState) -> *mut CustomScanState {
    // SAFETY: the caller's promise. Only a ModifyTable has guards, and it has them make rows anew by its own `mt_epqstate`.
    unsafe {
        let again = (*(*node).ss.ps.state).es_epq_active;
        if again.is_null() {
            return node;
        }
        let statement = again.byte_sub(std::mem::offset_of!(ModifyTableState, mt_epqstate)).cast::<ModifyTableState>();
        (*statement).ps.lefttree.cast()
    }
}

/// The next row. Not guarded: what the child raises passes over this frame, which owns nothing, as it was raised.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: core's arguments.
    unsafe {
        let waiting = custom_node::known_state::<State>(node).and_then(|state| state.ahead.as_ref());
        let is_waiting = waiting.is_some_and(|rows| rows.len() > 0);
        let mut slot = if is_waiting { take_waiting(node) } else { next_of_child(node) };
        let Some(&mut State { place: place @ 1.., may_look_ahead, .. }) = custom_node::known_state::<State>(node)
        else {
            return slot;
        };
        if slot.is_null() {
            return slot;
        }
        let guard = guard_of(node);
        if may_look_ahead && !is_waiting && time(slot, place).is_some_and(|time| is_far(node, time)) {
            while !slot.is_null() && foresee(node, slot) {
                slot = next_of_child(node);
            }
            provide_foreseen(node);
            slot = take_waiting(node);
        }
        match time(slot, place) {
            None => refuse(guard, std::ptr::null_mut(), slot),
            Some(time) => admit_time(guard, time),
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
    // SAFETY: the caller's promise; the child has begun.
    unsafe {
        let child = (*node).ss.ps.lefttree;
        if !(*child).chgParam.is_null() {
            unguarded::ExecReScan(child);
        }
        let is_exhausted = custom_node::known_state::<State>(node).is_some_and(|state| state.is_exhausted);
        let Some(next) = (*child).ExecProcNode.filter(|_| !is_exhausted) else { return std::ptr::null_mut() };
        let slot = next(child);
        if !slot.is_null() && u32::from((*slot).tts_flags) & TTS_FLAG_EMPTY == 0 {
            return slot;
        }
        if let Some(state) = custom_node::known_state::<State>(node) {
            state.is_exhausted = state.may_look_ahead;
        }
        std::ptr::null_mut()
    }
}

/// The time of a row, in a column that counts from 1. The caller must own nothing.
///
/// # Safety
/// `slot` must hold a row that has the column.
#[inline]
unsafe fn time(slot: *mut TupleTableSlot, place: usize) -> Option<Datum> {
    // SAFETY: the caller's promise.
    unsafe {
        if ((*slot).tts_nvalid as usize) < place {
            unguarded::slot_getsomeattrs_int(slot, place as i32);
        }
        (!*(*slot).tts_isnull.add(place - 1)).then(|| *(*slot).tts_values.add(place - 1))
    }
}

/// Whether to look at the rows after one with this time first. The caller must own nothing.
///
/// # Safety
/// `node` must be a guard, `value` a time.
#[inline]
unsafe fn is_far(node: *mut CustomScanState, value: Datum) -> bool {
    #[pg_guard]
    unsafe extern "C-unwind" fn ask(node: *mut CustomScanState, value: Datum) -> bool {
        // SAFETY: as for the function around this one.
        unsafe { state(node).gate.as_mut().is_some_and(|gate| gate.looks_ahead(value)) }
    }
    // SAFETY: the caller's promise.
    unsafe {
        let gate = custom_node::known_state::<State>(node).and_then(|state| state.gate.as_ref());
        gate.is_some_and(|gate| gate.missing > 0 && !gate.knows(value)) && ask(node, value)
    }
}

/// Has a row wait, and notes its chunk; false if there are enough.
///
/// # Safety
/// `node` must be a guard that knows its statement, `slot` hold a row of its child.
#[pg_guard]
unsafe extern "C-unwind" fn foresee(node: *mut CustomScanState, slot: *mut TupleTableSlot) -> bool {
    // SAFETY: the caller's promise; the queue lives as long as the query.
    unsafe {
        let State { gate: Some(gate), ahead, place, .. } = state(node) else { return false };
        let ahead = ahead.get_or_insert_with(|| RowQueue::new(slot, (*(*node).ss.ps.state).es_query_cxt));
        ahead.push(slot);
        slot_getsomeattrs(slot, *place as i32);
        gate.foresee(time(slot, *place), ahead.len())
    }
}

/// # Safety
/// `node` must be a guard.
#[pg_guard]
unsafe extern "C-unwind" fn provide_foreseen(node: *mut CustomScanState) {
    // SAFETY: the caller's promise.
    if let Some(gate) = unsafe { &mut state(node).gate } {
        gate.provide_foreseen();
    }
}

/// # Safety
/// `node` must be a guard of which rows wait.
#[pg_guard]
unsafe extern "C-unwind" fn take_waiting(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the caller's promise.
    let slot = unsafe { state(node) }.ahead.as_mut().and_then(RowQueue::pop);
    slot.ok_or_else(|| OrochiError::Internal("could not find a row that was queued for chunk creation".into()))
        .or_raise()
}

/// The actions of the MERGE whose guard this is. Raises nothing.
///
/// # Safety
/// `node` must be a guard that knows its statement.
pub unsafe fn actions<'a>(node: *mut CustomScanState) -> Option<&'a mut Actions> {
    // SAFETY: the caller's promise.
    unsafe { custom_node::known_state::<State>(node) }.and_then(|state| state.actions.as_mut())
}

/// Sees to it that there is a chunk for a row with this time. The caller must own nothing.
///
/// # Safety
/// `node` must be a guard, `value` a time.
#[inline]
pub unsafe fn admit_time(node: *mut CustomScanState, value: Datum) {
    // SAFETY: the caller's promise.
    unsafe {
        if let Some(State { gate: Some(gate), .. }) = custom_node::known_state::<State>(node)
            && !gate.knows(value)
        {
            admit(node, value);
        }
    }
}

/// Says of a row without a time what is said of it in a table that is not partitioned; PostgreSQL would say that there is no partition for it. `table` is the one whose columns the
/// row has; null for a row of the plan.
///
/// # Safety
/// `node` must be a guard that knows its statement, `row` hold a row that it writes.
#[pg_guard]
pub unsafe extern "C-unwind" fn refuse(
    node: *mut CustomScanState,
    table: *mut ResultRelInfo,
    row: *mut TupleTableSlot,
) {
    // SAFETY: the caller's promise.
    unsafe {
        if let State { gate: Some(gate), triggered: false, .. } = state(node)
            && gate.needs_time()
        {
            error_fields::keep(|| untimed::refuse(gate.routing.statement(), table, row));
        }
    }
}

/// Sees to it that there is a chunk for a time.
///
/// # Safety
/// `node` must be a guard that knows its statement, `value` a time.
#[pg_guard]
unsafe extern "C-unwind" fn admit(node: *mut CustomScanState, value: Datum) {
    // SAFETY: the caller's promise.
    unsafe {
        if let State { gate: Some(gate), .. } = state(node) {
            gate.admit(value);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let state = state(node);
        state.ahead.iter_mut().for_each(RowQueue::clear);
        state.is_exhausted = false;
        custom_node::rescan_child(node, (*node).ss.ps.lefttree);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let state = state(node);
        if let Some(gate) = &mut state.gate {
            gate.routing.end();
        }
        state.ahead.take().into_iter().for_each(RowQueue::end);
        triggers::forget(node);
        ExecEndNode((*node).ss.ps.lefttree);
        custom_node::drop_state::<State>(node);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, _ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: core's arguments; nothing runs meanwhile.
    unsafe {
        if (*out).analyze {
            let missing = state(node).gate.as_ref().map_or(0, |gate| gate.missing);
            ExplainPropertyInteger(c"Missing Chunks".as_ptr(), std::ptr::null(), missing, out);
        }
    }
}
