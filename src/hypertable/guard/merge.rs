//! Chunk creation for MERGE.
//!
//! The guard node sees only the join result. MERGE actions project the new row just before tuple routing, so the guard
//! wraps each action's projection and checks the time of its result.

use super::node;
use crate::pg::node::{Command, Ref, field};
use crate::pg::pg_sys::{AttrNumber, CustomScanState, Datum, ExprContext, ExprState, ModifyTableState, ResultRelInfo};
use std::collections::HashMap;

/// The type of `ExprState::evalfunc`.
type Evaluate = unsafe extern "C-unwind" fn(*mut ExprState, *mut ExprContext, *mut bool) -> Datum;

/// An action's original projection, the table whose rows it produces, and the number of their time column.
struct Action {
    project: Evaluate,
    table: Ref<ResultRelInfo>,
    column: usize,
}

/// The actions of a MERGE that write rows, by their projections.
pub struct Actions(HashMap<*mut ExprState, Action>);

impl Actions {
    // PRIVATE: [executor] Wraps the `evalfunc` of each MERGE action's projection.
    // Check: `ExecMergeMatched`, `ExecMergeNotMatched`; `ExecInterpExprStillValid` replaces the function on its first
    // call.
    /// Wraps the projections of a MERGE's actions. `column` is the time column of the hypertable.
    ///
    /// # Safety
    /// `statement` must not have run yet, and the guard below it must store the result.
    pub unsafe fn watch(statement: Ref<ModifyTableState>, column: AttrNumber) -> Self {
        let (mut actions, root) = (HashMap::new(), statement.root_target());
        for partition in statement.planned_targets() {
            for state in partition.merge_action_states() {
                let Some((projection, action)) = field!(state.mas_proj).zip(field!(state.mas_action)) else { continue };
                // INSERT actions produce rows of the hypertable, and the others rows of their partition.
                let (table, column) = match action.command() {
                    Command::Insert => (root, column),
                    _ => (partition, root.open_table().column_in_partition(column, partition.open_table().oid())),
                };
                // SAFETY: the statement has not run, so nothing is evaluating the projection.
                let expression = unsafe { &mut (*projection.raw()).pi_state };
                if let Some(evaluate) = expression.evalfunc.replace(project) {
                    let action = Action { project: evaluate, table, column: usize::from(column.unsigned_abs()) };
                    actions.insert(std::ptr::from_mut(expression), action);
                }
            }
        }
        Self(actions)
    }
}

/// Projects the row of an action, and ensures that it has a chunk. Not guarded: errors skip this frame, which owns nothing.
unsafe extern "C-unwind" fn project(state: *mut ExprState, context: *mut ExprContext, null: *mut bool) -> Datum {
    // SAFETY: `watch` installs this function only in projections of a ModifyTable whose child is a guard. The original
    // function gets the same arguments, and fills all columns of `resultslot`.
    unsafe {
        let guard = (*(*state).parent).lefttree.cast::<CustomScanState>();
        let Some(action) = node::actions(guard).and_then(|actions| actions.0.get_mut(&state)) else {
            return Datum::null();
        };
        // The first evaluation replaces `evalfunc`.
        (*state).evalfunc = Some(action.project);
        let result = (action.project)(state, context, null);
        if let Some(evaluate) = (*state).evalfunc.replace(project) {
            action.project = evaluate;
        }
        let (index, row) = (action.column - 1, (*state).resultslot);
        match *(*row).tts_isnull.add(index) {
            true => node::refuse(guard, Some(action.table), row),
            false => node::check_time(guard, *(*row).tts_values.add(index)),
        }
        result
    }
}
