//! Evaluates a key value before its statement runs, to find the statement's nodes.
//!
//! One server might never evaluate it: in `$1 ~ '^[0-9]+$' AND id = $1::int`, the first condition guards the cast. So a failure only
//! means that the value is unknown. The statement then takes the general path, and raises the error if it reaches the expression.

use super::hoisting::{Hoisting, in_whole_query};
use crate::pg::catalog::{self, Volatility};
use crate::pg::error::capture;
use crate::pg::node::{NodeRef, View};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::transaction::{state, subtransaction};
use pgrx::PgSqlErrorCode::{ERRCODE_DATA_EXCEPTION, ERRCODE_UNDEFINED_OBJECT};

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
        return unless_invalid(evaluate);
    }
    attempt(value, evaluate)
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

/// Catches the errors for invalid arguments and for an undefined setting.
fn unless_invalid<R>(evaluate: impl FnOnce() -> R) -> Option<R> {
    match capture::catch(evaluate) {
        Ok(result) => Some(result),
        Err(caught) => {
            let sqlstate = caught.failure().sqlstate;
            if capture::class(sqlstate as i32) != ERRCODE_DATA_EXCEPTION as i32 && sqlstate != ERRCODE_UNDEFINED_OBJECT
            {
                caught.rethrow();
            }
            None
        }
    }
}
