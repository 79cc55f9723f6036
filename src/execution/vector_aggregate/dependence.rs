//! Handles ungrouped columns in an aggregation's output.
//!
//! If the query names such a column, it is functionally dependent on the grouping keys and can be an extra key. But
//! when the planner postpones an expensive expression until after ORDER BY and LIMIT, it requests all of its columns,
//! although only the grouped subexpression is needed. Using those as keys would split groups.

use super::grouping_sets::as_below;
use crate::pg::ffi::externs::check_functional_grouping;
use crate::pg::node::{NodeList, NodeRef, Planner, nodes};

/// Whether all of `others` are functionally dependent on the grouping keys. They are named as in the aggregation's input.
pub fn all_depend(root: Planner, others: &[NodeRef]) -> bool {
    // The planner's own list lacks the clauses that depend on other keys.
    let query = root.query();
    let groups: Vec<NodeRef> = nodes!(root.processed_tlist)
        .values_for(nodes!(query.groupClause))
        .iter()
        .map(|group| as_below(root, group))
        .collect();
    let columns = NodeList::of(groups.iter().filter_map(|group| group.as_var()));
    others.iter().all(|other| groups.iter().any(|group| group.equals(*other)) || depends(root, columns, *other))
}

/// Whether an expression is a column of a table whose primary key is among `columns`.
fn depends(root: Planner, columns: NodeList, expression: NodeRef) -> bool {
    let Some(column) = expression.as_var().filter(|column| column.varlevelsup == 0) else { return false };
    let Some(table) = root.query().entry(column.varno).and_then(|entry| entry.relation()) else { return false };
    // SAFETY: it reads the catalog and a list of nodes, and appends the constraint to a temporary list.
    unsafe { check_functional_grouping(table, column.varno as u32, 0, columns.raw(), &mut std::ptr::null_mut()) }
}
