//! Expressions that PostgreSQL evaluates without a query: the simple ones of PL/pgSQL, and the arguments of CALL and EXECUTE.
//!
//! Only a query takes a distributed snapshot. Without one, each query of a STABLE function would have its own.

use crate::cluster::planner::function_effects::{Effects, functions_with_effects};
use crate::pg::catalog::Volatility;
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::error::OrochiError;
use crate::pg::executor::substatement;
use crate::pg::node::parse_tree::{self, Utility};
use crate::pg::node::{NodeRef, Ref, copy_with, field, nodes, set};
use crate::pg::pg_sys::{self, NodeTag, Oid, ParamListInfo, PlannedStmt};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::ffi::c_char;

/// Whether a function may read other nodes with its caller's snapshot.
fn needs_query(function: Oid) -> bool {
    let effects = Effects::of(function);
    !effects.groups.is_empty() || effects.reads_any_table && Volatility::of(function) != Volatility::Immutable
}

fn calls_such_function(value: NodeRef) -> bool {
    super::is_consistent() && value.contains(&mut |node| functions_with_effects(node).into_iter().any(needs_query))
}

/// Keeps PL/pgSQL from evaluating a plan's expression by itself, which it does not do if the plan depends on the role.
pub(super) fn keep_as_query(plan: Ref<PlannedStmt>, functions: &[Oid]) {
    if plan.entries().all(|entry| entry.relation().is_none()) && functions.iter().copied().any(needs_query) {
        set!(plan, dependsOnRole = true);
    }
}

/// The statement, or a CALL in which one query has computed such arguments. EXECUTE cannot take values, and is refused.
///
/// # Safety
/// The arguments must be those of the utility hook.
#[pg_guard]
pub unsafe extern "C-unwind" fn evaluate_arguments(
    statement: UtilityPlan,
    text: *const c_char,
    parameters: ParamListInfo,
) -> UtilityPlan {
    match statement.node().utility() {
        Utility::Call(call) => {
            let Some(procedure) = field!(call.funcexpr) else { return statement };
            let arguments = nodes!(procedure.args).to_vec();
            let wanted = Vec::from_iter(arguments.iter().copied().filter(|argument| calls_such_function(*argument)));
            if wanted.is_empty() {
                return statement;
            }
            // SAFETY: the arguments of a CALL refer only to the statement's parameters.
            let values = unsafe { substatement::evaluate_in_query(&wanted, text, parameters) };
            let value =
                |argument: NodeRef| wanted.iter().position(|it| it.is(argument)).map_or(argument, |at| values[at]);
            let procedure = copy_with!(procedure, args = Vec::from_iter(arguments.into_iter().map(value)));
            statement.with_node(copy_with!(call, funcexpr = procedure).node())
        }
        Utility::Execute(execute) => {
            check_execute(execute);
            statement
        }
        _ => statement,
    }
}

fn check_execute(execute: Ref<pg_sys::ExecuteStmt>) {
    let computed = nodes!(execute.params).iter().filter(|argument| argument.tag() != NodeTag::T_A_Const);
    if computed.filter_map(parse_tree::analyze_execute_argument).any(calls_such_function) {
        OrochiError::OperationFailed {
            what: "an argument of EXECUTE cannot read distributed tables".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "The queries of its STABLE function would see different commits.".into(),
            hint: Some("Call the function in the prepared statement, or use REPEATABLE READ."),
        }
        .raise();
    }
}
