//! Edits one level of a statement's private copy.

use super::rewrite::{add_left_join, add_subquery};
use crate::pg::node::{NodeList, NodeRef, Ref, children, construct, field, items, set};
use crate::pg::pg_sys::{FromExpr, Query, TargetEntry, Var};
use crate::pg::{OidExt, compat};
use crate::planner::nesting::Nesting;
use crate::planner::row_order::RowOrder;

/// Invariant: nothing else uses the statement, so its nodes may be changed in place.
pub struct Level<'a> {
    pub(super) query: Ref<Query>,
    pub(super) tree: Ref<FromExpr>,
    /// The length of the range table before the rewrite.
    pub(super) original_entries: usize,
    pub(super) nesting: &'a mut Nesting,
    /// Of the statement before the rewrite.
    pub(super) order: &'a RowOrder,
}

/// Returns whether it has changed the level.
pub type Rewrite = fn(&mut Level<'_>) -> bool;

/// Rewrites whose benefits are independent of each other.
pub const REWRITES: [Rewrite; 3] = [super::lateral::rewrite, super::sublinks::rewrite, super::set_returning::rewrite];

/// A copy of a statement with a rewrite applied at all levels, if it applies anywhere.
pub fn rewritten(statement: Ref<Query>, rewrite: Rewrite) -> Option<Ref<Query>> {
    let copy = statement.copy();
    let (levels, mut nesting, mut is_changed) = (copy.levels(), Nesting::of(copy), false);
    // Grouping sets would take two references to a joined column for one key.
    if levels.iter().any(|level| !level.groupingSets.is_null() || level.hasRecursive) {
        return None;
    }
    let order = RowOrder::of(copy);
    for query in levels.into_iter().rev().filter(|query| query.is_select()) {
        if let Some(tree) = field!(query.jointree).filter(|tree| !tree.fromlist.is_null())
            && rewrite(&mut Level {
                query,
                tree,
                original_entries: children!(query.rtable).len(),
                nesting: &mut nesting,
                order: &order,
            })
        {
            nesting.refresh(query);
            is_changed = true;
        }
    }
    is_changed.then_some(copy)
}

/// The columns that refer to the query `up` levels above an expression's own. Entering a query adds a level.
pub fn columns_of_level(node: NodeRef, up: i32) -> Vec<Ref<Var>> {
    let mut found = Vec::from_iter(node.as_var().filter(|column| column.varlevelsup as i32 == up));
    node.for_each_child(|child| found.extend(columns_of_level(child, up + i32::from(node.as_query().is_some()))));
    found
}

/// If the query has junk outputs, the new one must become junk too.
pub fn add_output(query: Ref<Query>, value: NodeRef) -> Ref<TargetEntry> {
    let outputs = children!(query.targetList);
    let output = value.as_target(outputs.len() as i16 + 1, &format!("column{}", outputs.len() + 1));
    set!(query, targetList = NodeList::of(outputs.into_iter().chain([output.node()])));
    output
}

/// Adds an output to sort or group by; `None` if its type has no default order.
pub fn add_key(query: Ref<Query>, value: NodeRef) -> Option<NodeRef> {
    let reference = items!(query.targetList, TargetEntry).map(|output| output.ressortgroupref).max().unwrap_or(0) + 1;
    let output = add_output(query, value.copy());
    set!(output, ressortgroupref = reference);
    Some(construct::group_clause(value, reference, false)).filter(|clause| clause.sortop.is_valid()).map(Ref::node)
}

/// Turns junk outputs into columns, and names them.
pub fn expose_outputs(query: Ref<Query>) {
    for output in items!(query.targetList, TargetEntry).filter(|output| output.resjunk || output.resname.is_null()) {
        set!(output, resjunk = false, resname = c"sort_key");
    }
}

/// Adds a subquery to the range table, and returns its index.
pub fn add_source(query: Ref<Query>, subquery: Ref<Query>) -> i32 {
    expose_outputs(subquery);
    add_subquery(query, subquery, c"decorrelated", false)
}

impl Level<'_> {
    /// Whether a subquery of the statement can become a join without changing an observed order on either side.
    pub(super) fn can_join(&self, subquery: Ref<Query>) -> bool {
        !self.order.keeps_input(self.query) && self.order.allows_regrouping(subquery)
    }

    /// The expressions of GROUP BY.
    pub(super) fn group_keys(&self) -> Vec<NodeRef> {
        let query = self.query;
        match query.entries().find_map(compat::group_expressions) {
            Some(keys) => keys.node().list_members(),
            None => items!(query.groupClause, SortGroupClause)
                .filter_map(|clause| query.target_of(clause))
                .map(Ref::value)
                .collect(),
        }
    }

    /// `left LEFT JOIN subquery`, and the subquery's columns above it. `conditions` gets the subquery's index.
    pub(super) fn left_join(
        &self,
        left: Vec<NodeRef>,
        subquery: Ref<Query>,
        conditions: &dyn Fn(i32) -> Vec<NodeRef>,
    ) -> (NodeRef, Vec<NodeRef>) {
        let index = add_source(self.query, subquery);
        let join = add_left_join(self.query, left, index, conditions(index));
        let columns: Vec<_> = subquery.outputs().map(|output| output.value().as_column(index, output.resno)).collect();
        columns.iter().for_each(|column| column.mark_nullable_by(join.rtindex));
        (join.node(), columns)
    }
}
