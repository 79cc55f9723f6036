//! Chunk creation for MERGE.
//!
//! The guard node sees only the join result. MERGE actions project the new row just before tuple routing, so the guard
//! wraps each action's projection and checks the time of its result.

use super::node;
use crate::pg::compat::{self, pointers};
use crate::pg::pg_sys::*;
use std::collections::HashMap;

/// What evaluates an expression.
type Evaluate = unsafe extern "C-unwind" fn(*mut ExprState, *mut ExprContext, *mut bool) -> Datum;

/// How an action makes its rows, of which table they are, and which of their columns has the time, from 1.
struct Action {
    make: Evaluate,
    table: *mut ResultRelInfo,
    column: usize,
}

/// The actions of a MERGE that write rows, by what makes them.
pub struct Actions(HashMap<*mut ExprState, Action>);

impl Actions {
    /// Has the actions of a MERGE tell of the rows that they make. `column` is the time column of the hypertable.
    ///
    /// # Safety
    /// `statement` must be a MERGE that has begun, with a guard below it that keeps the value.
    pub unsafe fn watch(statement: *mut ModifyTableState, column: AttrNumber) -> Self {
        let mut actions = HashMap::new();
        // SAFETY: the caller's promise. Each partition has actions of its own; those that insert make rows of the hypertable, the others of the partition.
        unsafe {
            let name = get_attname((*(*(*statement).rootResultRelInfo).ri_RelationDesc).rd_id, column, false);
            for number in 0..(*statement).mt_nrels.max(0) as usize {
                let partition = (*statement).resultRelInfo.add(number);
                let states =
                    compat::merge_actions(partition).into_iter().flat_map(|list| pointers::<MergeActionState>(list));
                for state in states {
                    let Some(projection) = (*state).mas_proj.as_mut() else { continue };
                    let (table, column) = match (*(*state).mas_action).commandType {
                        CmdType::CMD_INSERT => ((*statement).rootResultRelInfo, column),
                        _ => (partition, get_attnum((*(*partition).ri_RelationDesc).rd_id, name)),
                    };
                    if let Some(evaluate) = projection.pi_state.evalfunc.replace(make) {
                        let action = Action { make: evaluate, table, column: usize::from(column.unsigned_abs()) };
                        actions.insert(&raw mut projection.pi_state, action);
                    }
                }
            }
        }
        Self(actions)
    }
}

/// Makes the row of an action, and sees to it that there is a chunk for it. Not guarded, as the guard's own function is not: what an expression raises passes over
/// this frame, which owns nothing.
unsafe extern "C-unwind" fn make(state: *mut ExprState, context: *mut ExprContext, null: *mut bool) -> Datum {
    // SAFETY: core's arguments. The state is one of those that were put into the guard of its statement.
    unsafe {
        let guard = (*(*state).parent).lefttree.cast::<CustomScanState>();
        let Some(action) = node::actions(guard).and_then(|actions| actions.0.get_mut(&state)) else {
            return Datum::null();
        };
        // The first call puts another function in its place.
        (*state).evalfunc = Some(action.make);
        let result = (action.make)(state, context, null);
        if let Some(evaluate) = (*state).evalfunc.replace(make) {
            action.make = evaluate;
        }
        let (place, row) = (action.column - 1, (*state).resultslot);
        match *(*row).tts_isnull.add(place) {
            true => node::refuse(guard, action.table, row),
            false => node::admit_time(guard, *(*row).tts_values.add(place)),
        }
        result
    }
}
