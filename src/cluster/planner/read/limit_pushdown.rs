//! Limit pushdown: with `ORDER BY ... LIMIT`, no node sends more rows than the query can use. The coordinator sorts and limits again.

use super::predicate_pushdown::Deparser;
use crate::cluster::planner::shippable;
use crate::pg::catalog::types;
use crate::pg::node::{NodeRef, Planner, PlannerRel, bigint, child, items, limit_with_offset};
use crate::pg::pg_sys;

/// Nodes send so many more rows that are yet to be locked, to replace those that are skipped. ClusterLock asks for more if it has to.
const SPARE_ROWS: i64 = 100;

/// ORDER BY and LIMIT for a relation whose conditions are all shipped. For rows that are yet to be locked, also the number of rows in that LIMIT.
pub fn of_rows(root: Planner, rel: PlannerRel, deparser: &mut Deparser) -> Option<(String, Option<NodeRef>)> {
    let is_top = (rel.is_base() || rel.is_join()) && root.is_covered_by(rel);
    if !is_top || !rel.lateral_relids.is_null() || is_grouped(root) || !root.query().distinctClause.is_null() {
        return None;
    }
    let is_locked = root.row_mark(rel).is_some();
    let count = root.fold(limit_with_offset(needed_rows(root)?, is_locked.then(|| bigint(SPARE_ROWS))));
    Some((clauses(root, count, deparser)?, is_locked.then_some(count)))
}

/// ORDER BY and LIMIT for groups or distinct rows that are complete on their nodes.
pub fn of_groups(root: Planner, deparser: &mut Deparser) -> Option<String> {
    let precedes_distinct = is_grouped(root) && !root.query().distinctClause.is_null();
    clauses(root, root.fold(needed_rows(root).filter(|_| !precedes_distinct)?), deparser)
}

/// Whether a query may be satisfied by the first rows that it finds, as with EXISTS and cursors.
pub fn may_stop_early(root: Planner) -> bool {
    root.tuple_fraction > 0.0 && root.query().sortClause.is_null() && !is_grouped(root)
}

fn is_grouped(root: Planner) -> bool {
    root.hasHavingQual || root.query().is_grouped()
}

fn needed_rows(root: Planner) -> Option<NodeRef> {
    let query = root.query();
    let is_plain = query.is_select()
        && query.limitOption == pg_sys::LimitOption::LIMIT_OPTION_COUNT
        && !query.hasWindowFuncs
        && !query.hasTargetSRFs
        && query.setOperations.is_null();
    child!(query.limitCount).filter(|_| is_plain).map(|count| limit_with_offset(count, child!(query.limitOffset)))
}

fn clauses(root: Planner, count: NodeRef, deparser: &mut Deparser) -> Option<String> {
    let query = root.query();
    let mut keys = Vec::new();
    for clause in items!(query.sortClause, SortGroupClause) {
        let key = query.target_of(clause)?.value();
        // A constant does not affect the order, and would be read as a column number.
        if key.as_const().is_some() {
            continue;
        }
        let (less, greater) = types::ordering_operators(key.result_type());
        let (_, direction) =
            [(less, "ASC"), (greater, "DESC")].into_iter().find(|(operator, _)| *operator == clause.sortop)?;
        keys.push((key, direction, if clause.nulls_first { "FIRST" } else { "LAST" }));
    }
    // Checked first, so that a failure leaves no unused parameter behind.
    let is_shippable =
        |value: NodeRef| deparser.is_shippable(value) && !shippable::contains_oid_alias(value.result_type());
    if !keys.iter().map(|(key, ..)| *key).chain([count]).all(is_shippable) {
        return None;
    }
    let keys = keys
        .into_iter()
        .map(|(key, direction, nulls)| Some(format!("({}) {direction} NULLS {nulls}", deparser.deparse(key)?)));
    let keys = keys.collect::<Option<Vec<_>>>()?;
    let order = if keys.is_empty() { String::new() } else { format!(" ORDER BY {}", keys.join(", ")) };
    Some(format!("{order} LIMIT {}", deparser.deparse(count)?))
}
