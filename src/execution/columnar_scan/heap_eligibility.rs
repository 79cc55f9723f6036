//! Decides which scans of a heap may run in batches, and which of them gain from that without a columnstore index.

use super::heap_planning::statement;
use super::stored_form;
use crate::execution::batch_path::{can_project, vectorizable};
use crate::execution::{settings, toast_cost};
use crate::pg::node::{NodeList, NodeRef, Planner, PlannerRel, field, nodes};
use crate::planner::row_order::paths::observes_heap_order;

fn levels(root: Planner) -> impl Iterator<Item = Planner> {
    std::iter::successors(Some(root), |&level| field!(level.parent_root))
}

/// Whether the statement needs TIDs or other system columns, the heap's order, or values as they are stored.
pub(super) fn needs_heap_semantics(root: Planner, rel: PlannerRel, clauses: NodeList) -> bool {
    let mut is_system_column =
        |node: NodeRef| node.as_var().is_some_and(|var| var.varno == rel.index() && var.varattno < 0);
    let target = rel.target();
    // An application may move such a cursor backwards, or use it in WHERE CURRENT OF.
    let is_cursor_position = statement().is_cursor && !levels(root).any(|level| level.query().is_grouped());
    is_cursor_position
        || root.row_mark(rel).is_some()
        || crate::pg::node::relids!(root.all_result_relids).contains(rel.index())
        || nodes!(target.exprs).iter().chain(clauses.iter()).any(|node| node.contains(&mut is_system_column))
        || observes_heap_order(root)
        || stored_form::is_inspected(root)
}

/// Without stripes, a scan gains only below a vectorized node. It must also not fetch TOASTed values that PostgreSQL would pass on.
pub(super) fn gains_from_batches(root: Planner, rel: PlannerRel, clauses: NodeList) -> bool {
    let may_have_vectorized_node = |level: Planner| {
        let query = level.query();
        query.is_grouped()
            || query.hasWindowFuncs
            || !query.sortClause.is_null()
            || !query.distinctClause.is_null()
            || query.entries().any(|entry| entry.is_join())
            || field!(query.jointree).is_some_and(|tree| nodes!(tree.fromlist).len() > 1)
    };
    let target = rel.target();
    settings::enable_vectorized_execution()
        && can_project(clauses)
        && vectorizable(target).is_some()
        && levels(root).any(may_have_vectorized_node)
        && !nodes!(target.exprs).iter().any(|column| toast_cost::is_often_toasted(root, column))
}
