//! Nodes remove duplicate rows where a query has no use for them: below EXISTS, IN, SELECT DISTINCT and `count(DISTINCT ...)`.

use super::select;
use crate::pg::catalog;
use crate::pg::node::{NodeRef, Planner, PlannerRel, child, items, relids};
use crate::pg::pg_sys::{self, Aggref, JoinType, NodeTag, Oid};

/// Types whose equal values are identical, unlike the numerics 1.0 and 1.00.
const EXACT: [Oid; 10] = [
    pg_sys::BOOLOID,
    pg_sys::INT2OID,
    pg_sys::INT4OID,
    pg_sys::INT8OID,
    pg_sys::DATEOID,
    pg_sys::TIMESTAMPOID,
    pg_sys::TIMESTAMPTZOID,
    pg_sys::UUIDOID,
    pg_sys::TEXTOID,
    pg_sys::VARCHAROID,
];

/// Grouping pays from this many copies of a row on.
const MIN_COPIES: f64 = 3.0;

/// GROUP BY for all columns that are fetched of a relation, if that is correct and worthwhile.
pub fn clause(root: Planner, rel: PlannerRel, columns: &[NodeRef]) -> Option<String> {
    let is_exact = |column: &NodeRef| {
        let kind = catalog::base_type(column.result_type());
        (EXACT.contains(&kind) || catalog::type_kind(kind) == pg_sys::TYPTYPE_ENUM)
            && catalog::is_deterministic(column.collation())
    };
    let is_correct = !columns.is_empty() && ignores_duplicates(root, rel) && columns.iter().all(is_exact);
    // For several columns of one table, PostgreSQL never estimates more groups than a tenth of its rows.
    let groups = || columns.iter().map(|column| root.group_count(&[*column], rel.rows)).product::<f64>();
    (is_correct && groups() * MIN_COPIES <= rel.rows).then(|| select::group_by(1..=columns.len()))
}

fn ignores_duplicates(root: Planner, rel: PlannerRel) -> bool {
    let query = root.query();
    let has = |clauses: [Option<NodeRef>; 2], test: fn(NodeRef) -> bool| {
        clauses.into_iter().flatten().any(|clause| clause.contains(&mut { test }))
    };
    let is_existence_test = items!(root.join_info_list, SpecialJoinInfo).any(|join| {
        matches!(join.jointype, JoinType::JOIN_SEMI | JoinType::JOIN_ANTI)
            && relids!(rel.relids).is_subset(relids!(join.syn_righthand))
    });
    let is_set = match query.hasAggs || !query.groupClause.is_null() {
        true => !has([child!(query.targetList), child!(query.havingQual)], |node| {
            node.cast::<Aggref>().is_some_and(|call| call.aggdistinct.is_null())
        }),
        false => !query.distinctClause.is_null() && !query.hasWindowFuncs,
    };
    // A planned subquery hides its volatile functions.
    (is_existence_test || is_set)
        && !has([child!(query.targetList), child!(query.jointree)], |node| node.tag() == NodeTag::T_SubPlan)
        && !query.node().is_volatile()
}
