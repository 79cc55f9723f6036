//! Evaluates a key value before its statement runs, to find the statement's nodes.
//!
//! One server might never evaluate it: in `$1 ~ '^[0-9]+$' AND id = $1::int`, the first condition guards the cast. So a failure only
//! means that the value is unknown. The statement then takes the general path, and raises the error if it reaches the expression.

use super::hoisting::{self, Hoisting, in_whole_query};
use crate::pg::catalog::{self, Volatility};
use crate::pg::error::capture;
use crate::pg::node::{NodeRef, Planner, View};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::transaction::{state, subtransaction};
use pgrx::PgSqlErrorCode::{self, ERRCODE_DATA_EXCEPTION, ERRCODE_UNDEFINED_OBJECT};

/// `evaluate` must plan or evaluate `value`, and do nothing else that can fail. `None` if it has failed.
pub fn attempt<R>(value: NodeRef, evaluate: impl FnOnce() -> R) -> Option<R> {
    if is_leaf(value) || !Hoisting(&in_whole_query).may_fail(value) {
        return Some(evaluate());
    }
    if state::in_parallel_mode() {
        return None;
    }
    subtransaction::attempt(evaluate).ok()
}

/// The same for a value that is planned already. Constant folding would pin catalog entries, which only a rollback releases.
pub fn attempt_planned<R>(value: NodeRef, evaluate: impl FnOnce() -> R) -> Option<R> {
    if !is_leaf(value) && holds_only_memory(value) {
        return capture::unless_invalid(is_invalid_argument, evaluate);
    }
    attempt(value, evaluate)
}

/// Whether a cached plan must not prune partitions by a value: that happens when the executor starts, even for a scan that will not run.
/// The planner itself evaluates a value without parameters, for its estimates.
pub fn is_unsafe_for_pruning(root: Planner, value: NodeRef) -> bool {
    let hoisting = Hoisting(&in_whole_query);
    value.contains(&mut |node| node.as_param().is_some_and(|parameter| parameter.is_external()))
        && hoisting.may_fail(value)
        && (!root.parent_root.is_null() || hoisting::is_guarded_risk(root.query(), value))
}

fn is_leaf(value: NodeRef) -> bool {
    matches!(value.view(), View::Const(_) | View::Param(_))
}

/// Whether an invalid argument leaves no lock or pin behind, so that the error needs no rollback. That spares a tenant's statements
/// a subtransaction for `current_setting('app.tenant')::int`.
fn holds_only_memory(value: NodeRef) -> bool {
    let is_plain = |function: Oid| {
        [pg_sys::F_CURRENT_SETTING_TEXT, pg_sys::F_CURRENT_SETTING_TEXT_BOOL].contains(&function.to_u32())
            || catalog::is_builtin(function) && Volatility::of(function) == Volatility::Immutable
    };
    !value.contains(&mut |node| {
        matches!(node.view(), View::CoerceToDomain(_)) || !node.functions().into_iter().all(is_plain)
    })
}

/// This includes the name of an undefined setting.
fn is_invalid_argument(sqlstate: PgSqlErrorCode) -> bool {
    capture::class(sqlstate as i32) == ERRCODE_DATA_EXCEPTION as i32 || sqlstate == ERRCODE_UNDEFINED_OBJECT
}
