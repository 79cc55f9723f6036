//! Decorrelates the subqueries that run once per group.
//!
//! The aggregation moves into a subquery in FROM. The select list, ORDER BY and the conditions of HAVING that have subqueries stay,
//! and now belong to a query without groups.

use super::level::Level;
use super::sublinks::{self, becomes_join, depends_on_row};
use super::trees::{add_output, add_source, is_true, move_down, separate_equal_outputs};
use crate::pg::compat;
use crate::pg::node::construct::{all_of, from, table_ref};
use crate::pg::node::{Nil, NodeList, NodeRef, Ref, View, child, copy_with, items, set};
use crate::pg::pg_sys::{Query, TargetEntry};

pub fn rewrite(level: &mut Level<'_>) -> bool {
    let query = level.query;
    let mut clauses = child!(query.targetList).into_iter().chain(child!(query.havingQual));
    let mut is_wanted =
        |node: NodeRef| node.as_sublink().is_some_and(|link| depends_on_row(link) && level.is_in_scope(link));
    if query.groupClause.is_null() || query.hasTargetSRFs || !clauses.any(|it| it.contains_in_level(&mut is_wanted)) {
        return false;
    }
    let original = query.shallow_copy();
    split(query).is_some() && level.attempt(original, sublinks::rewrite)
}

/// Changes only the query's own node.
fn split(query: Ref<Query>) -> Option<()> {
    let inner = copy_with!(query, cteList = Nil, targetList = Nil, havingQual = Nil).copy();
    set!(inner, sortClause = Nil, distinctClause = Nil, windowClause = Nil, limitCount = Nil, limitOffset = Nil);
    set!(inner, hasDistinctOn = false, hasWindowFuncs = false, hasRecursive = false, hasModifyingCTE = false);
    let keys: Vec<_> =
        items!(query.groupClause, SortGroupClause).filter_map(|clause| query.target_of(clause)).collect();
    let mut aggregation = Aggregation { query: inner, values: Vec::new(), keys: keys.len(), is_valid: true };
    for key in &keys {
        aggregation.values.push(key.value().copy());
    }

    let outputs = items!(query.targetList, TargetEntry).map(|output| {
        let value = match keys.iter().position(|key| *key == output) {
            Some(at) => output.value().as_column(1, at as i16 + 1),
            None => aggregation.lift(output.value(), 0),
        };
        copy_with!(output, expr = value)
    });
    let outputs: Vec<Ref<TargetEntry>> = outputs.collect();
    let conditions = child!(query.havingQual).map_or_else(Vec::new, NodeRef::conjuncts);
    let (late, early): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|condition| condition.has_sublinks());
    let late = late.into_iter().map(|condition| aggregation.lift(condition, 0));
    // PostgreSQL's own semi join would not consider whether the subquery can fail for other rows.
    let tree = from([table_ref(1)], late.map(|it| if becomes_join(it) { is_true(it) } else { it }));
    if !aggregation.is_valid {
        return None;
    }

    for (at, value) in aggregation.values.into_iter().enumerate() {
        let output = add_output(inner, value);
        set!(output, ressortgroupref = keys.get(at).map_or(0, |key| key.ressortgroupref));
    }
    set!(inner, havingQual = all_of(early).map(NodeRef::copy));
    move_down(inner, 1);
    query.remove_tables_and_groups();
    set!(query, groupingSets = Nil, jointree = tree, targetList = NodeList::of(outputs));
    add_source(query, inner, c"groups");
    separate_equal_outputs(query);
    Some(())
}

/// The subquery that computes the groups.
struct Aggregation {
    query: Ref<Query>,
    /// Its outputs, beginning with so many keys.
    values: Vec<NodeRef>,
    keys: usize,
    is_valid: bool,
}

impl Aggregation {
    /// A copy of an expression that reads keys and aggregates from the subquery. `depth` counts the queries that have been entered.
    fn lift(&mut self, node: NodeRef, depth: u32) -> NodeRef {
        let is_output = match node.view() {
            View::Var(column) => column.varlevelsup == depth,
            View::Aggref(call) => call.agglevelsup == depth,
            View::GroupingFunc(call) => call.agglevelsup == depth,
            View::Const(_) => false,
            _ => depth == 0 && self.is_key(node),
        };
        if !is_output {
            let depth = depth + u32::from(node.as_query().is_some());
            return node.map_children(&mut |child| self.lift(child, depth));
        }
        let value = node.copy();
        value.shift_levels(-(depth as i32), depth as i32);
        self.is_valid &= value.as_var().is_none_or(|column| self.is_key(value) || self.is_grouped(column.varno));
        let key = self.values[..self.keys].iter().position(|key| key.equals(value));
        let at = key.unwrap_or_else(|| value.intern(&mut self.values));
        let column = value.as_column(1, at as i16 + 1);
        column.shift_levels(depth as i32, 0);
        column
    }

    fn is_key(&self, value: NodeRef) -> bool {
        self.values[..self.keys].iter().any(|key| key.equals(value))
    }

    /// Whether other columns of an entry have one value per group. If not, a key was written with the alias of a join.
    fn is_grouped(&self, index: i32) -> bool {
        let query = self.query;
        let depends_on_primary_key = !query.constraintDeps.is_null() && query.groupingSets.is_null();
        depends_on_primary_key || query.entry(index).and_then(compat::group_expressions).is_some()
    }
}
