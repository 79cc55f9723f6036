//! Evaluates an expression before a row needs it, to skip data or to search an index.
//!
//! PostgreSQL might never evaluate it: in `kind = 'ratio' AND x > 1 / $1`, the first condition guards the division. So a failure only
//! means that the shortcut is not available. The condition is then tested row by row, and raises the error if a row reaches it.

use crate::pg::catalog::{self, BuiltinType};
use crate::pg::error::capture;
use crate::pg::node::{NodeRef, View};
use crate::pg::pg_sys::Oid;
use crate::pg::server::function_language;
use pgrx::PgSqlErrorCode;

/// Whether an error of the expression needs no rollback, because it runs neither queries nor user-defined code. Its parameters must not await
/// a subquery.
pub fn is_recoverable(expression: NodeRef) -> bool {
    let is_internal = |function: Oid| !catalog::is_user_defined(function) && function_language::is_compiled(function);
    // Domains and rows can have constraints, and `table_to_xml` runs a query.
    let is_plain_type = |type_oid: Oid| {
        !catalog::is_user_defined(type_oid)
            && !matches!(
                BuiltinType::of(type_oid),
                Some(BuiltinType::Record | BuiltinType::RecordArray | BuiltinType::Xml)
            )
    };
    !expression.contains(&mut |node| match node.view() {
        View::CoerceToDomain(_) | View::SubPlan(_) | View::AlternativeSubPlan(_) => true,
        _ => !node.functions().into_iter().all(|function| is_internal(function) && is_plain_type(node.result_type())),
    })
}

/// Runs the evaluation of an expression for which [`is_recoverable`] holds. `None` if it has failed because of its arguments.
pub fn attempt<R>(evaluate: impl FnOnce() -> R) -> Option<R> {
    capture::unless_invalid(is_caused_by_arguments, evaluate)
}

/// Besides data exceptions, these are unsupported units, oversized results, and the names of missing settings or objects.
fn is_caused_by_arguments(sqlstate: PgSqlErrorCode) -> bool {
    let classes = [
        PgSqlErrorCode::ERRCODE_DATA_EXCEPTION,
        PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED,
        PgSqlErrorCode::ERRCODE_INVALID_SCHEMA_NAME,
        PgSqlErrorCode::ERRCODE_SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION,
    ];
    classes.into_iter().any(|class| capture::class(sqlstate as i32) == class as i32)
}
