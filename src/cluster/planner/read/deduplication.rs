//! Nodes remove duplicate rows where a query has no use for them: below EXISTS, IN, SELECT DISTINCT and `count(DISTINCT ...)`.

use super::select;
use crate::pg::catalog::{self, BuiltinType, TypeKind};
use crate::pg::node::{NodeRef, Planner, PlannerRel, View, child, relids};
use crate::pg::pg_sys::Oid;

/// Types whose equal values are identical, unlike the numerics 1.0 and 1.00.
const EXACT: [Oid; 10] = [
    BuiltinType::Bool.oid(),
    BuiltinType::Int2.oid(),
    BuiltinType::Int4.oid(),
    BuiltinType::Int8.oid(),
    BuiltinType::Date.oid(),
    BuiltinType::Timestamp.oid(),
    BuiltinType::TimestampTz.oid(),
    BuiltinType::Uuid.oid(),
    BuiltinType::Text.oid(),
    BuiltinType::Varchar.oid(),
];

/// Grouping pays from this many copies of a row on.
const MIN_COPIES: f64 = 3.0;

/// GROUP BY for all columns that are fetched of a relation, if that is correct and worthwhile.
pub fn clause(root: Planner, rel: PlannerRel, columns: &[NodeRef]) -> Option<String> {
    distinct_rows(root, rel, columns).map(|_| select::group_by(1..=columns.len()))
}

/// The estimated number of groups of that [`clause`].
pub fn distinct_rows(root: Planner, rel: PlannerRel, columns: &[NodeRef]) -> Option<f64> {
    let is_exact = |column: &NodeRef| {
        let kind = catalog::base_type(column.result_type());
        (EXACT.contains(&kind) || TypeKind::of(kind) == TypeKind::Enum) && catalog::is_deterministic(column.collation())
    };
    let is_correct = !columns.is_empty() && ignores_duplicates(root, rel) && columns.iter().all(is_exact);
    // For several columns of one table, PostgreSQL never estimates more groups than a tenth of its rows.
    let groups = || columns.iter().map(|column| root.group_count(&[*column], rel.rows)).product::<f64>();
    is_correct.then(groups).filter(|groups| groups * MIN_COPIES <= rel.rows)
}

fn ignores_duplicates(root: Planner, rel: PlannerRel) -> bool {
    let query = root.query();
    let has = |clauses: [Option<NodeRef>; 2], test: fn(NodeRef) -> bool| {
        clauses.into_iter().flatten().any(|clause| clause.contains(&mut { test }))
    };
    let is_existence_test =
        root.semi_and_anti_joins().any(|join| relids!(rel.relids).is_subset(relids!(join.syn_righthand)));
    let is_set = match query.hasAggs || !query.groupClause.is_null() {
        true => !has([child!(query.targetList), child!(query.havingQual)], |node| {
            node.as_aggref().is_some_and(|call| call.aggdistinct.is_null())
        }),
        false => !query.distinctClause.is_null() && !query.hasWindowFuncs,
    };
    // A planned subquery hides its volatile functions.
    (is_existence_test || is_set)
        && !has([child!(query.targetList), child!(query.jointree)], |node| matches!(node.view(), View::SubPlan(_)))
        && !query.node().is_volatile()
}
