//! Where a query has no use for a row twice, each node sends it once: for `EXISTS`, `IN`, `SELECT DISTINCT` and `count(DISTINCT ...)`.

use crate::pg::compat::{list, pointers};
use pgrx::pg_sys::*;
use std::ptr::null_mut;
use std::string::String;

/// Types whose equal values cannot be told apart, as 1.0 and 1.00 can.
const EXACT: [Oid; 10] =
    [BOOLOID, INT2OID, INT4OID, INT8OID, DATEOID, TIMESTAMPOID, TIMESTAMPTZOID, UUIDOID, TEXTOID, VARCHAROID];

/// Grouping pays if rows are there so often.
const OFTEN: f64 = 3.0;

/// What ends a statement for these columns of a relation so that equal rows come once, if that is right and worth it.
///
/// # Safety
/// `root` must be planning `rel`, and `columns` be expressions over it.
pub unsafe fn clause(root: *mut PlannerInfo, rel: *mut RelOptInfo, columns: &[*mut Node]) -> Option<String> {
    // SAFETY: the caller's promise.
    unsafe {
        if columns.is_empty() || !columns.iter().all(|column| is_exact(*column)) || !are_useless(root, rel) {
            return None;
        }
        let different = estimate_num_groups(root, list(columns.iter().copied()), (*rel).rows, null_mut(), null_mut());
        (different * OFTEN <= (*rel).rows).then(|| super::request::grouping(1..=columns.len()))
    }
}

/// Whether equal values of an expression are the same.
///
/// # Safety
/// `expression` must be valid.
pub unsafe fn is_exact(expression: *mut Node) -> bool {
    // SAFETY: the caller's promise.
    unsafe { EXACT.contains(&exprType(expression)) && super::colocation::is_deterministic(exprCollation(expression)) }
}

/// # Safety
/// As for [`clause`].
unsafe fn are_useless(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> bool {
    // SAFETY: the caller's promise; the lists hold what their names say.
    unsafe {
        let query = &*(*root).parse;
        let is_only_looked_for = pointers::<SpecialJoinInfo>((*root).join_info_list).into_iter().any(|join| {
            matches!((*join).jointype, JoinType::JOIN_SEMI | JoinType::JOIN_ANTI)
                && bms_is_subset((*rel).relids, (*join).syn_righthand)
        });
        let is_set = || match query.hasAggs || !query.groupClause.is_null() {
            true => {
                let flags = PVC_INCLUDE_AGGREGATES | PVC_RECURSE_WINDOWFUNCS | PVC_RECURSE_PLACEHOLDERS;
                let used = pull_var_clause(list([query.targetList.cast(), query.havingQual]).cast(), flags as i32);
                let counts = |part: &*mut Node| {
                    (**part).type_ == NodeTag::T_Aggref && (*part.cast::<Aggref>()).aggdistinct.is_null()
                };
                !pointers::<Node>(used).iter().any(counts)
            }
            false => !query.distinctClause.is_null() && !query.hasWindowFuncs,
        };
        // Subqueries that were planned hide their functions.
        (is_only_looked_for || is_set())
            && !contain_subplans(list([query.targetList.cast::<Node>(), query.jointree.cast()]).cast())
            && !contain_volatile_functions((*root).parse.cast())
    }
}
