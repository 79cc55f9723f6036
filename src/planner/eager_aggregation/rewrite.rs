//! Replaces inputs of one query level by grouped subqueries, and redirects all references to them.

use super::aggregates::{self, Inputs};
use super::grouped_input::GroupedInput;
use super::join_tree::{self, Input};
use super::keys;
use crate::pg::compat;
use crate::pg::node::{EntryKind, Nil, NodeRef, Ref, View, child, construct, make, nodes, set};
use crate::pg::pg_sys::{OpExpr, Query, Var};

/// A copy of a level without the column lists of its joins, which would make every column a key. `None` if it cannot be rewritten.
pub fn prepare(level: Ref<Query>) -> Option<Ref<Query>> {
    // A volatile function must run for each joined row.
    if !level.is_select() || level.node().is_volatile() {
        return None;
    }
    let query = level.copy();
    for entry in query.entries().filter(|entry| entry.is_join()) {
        set!(entry, joinaliasvars = Nil);
    }
    Some(query)
}

/// A copy of a query from [`prepare`] in which these inputs are grouped; `None` if that could change its result.
pub fn group_inputs(prepared: Ref<Query>, inputs: &[Input]) -> Option<Ref<Query>> {
    let query = prepared.copy();
    let mut grouped = Vec::new();
    for input in inputs {
        grouped.push(GroupedInput::new(query, input, join_tree::take_filters(query, input)?)?);
        // The policies of the old entry must not add keys.
        let placeholder = make!(RangeTblEntry, rtekind = EntryKind::Result, eref = construct::alias(c"partial", []));
        query.entry(input.index)?.assign(placeholder);
    }
    let mut rewriter = Rewriter { query, grouped, is_refused: false };
    let rewritten = rewriter.rewrite_query()?;
    if rewriter.is_refused {
        return None;
    }
    for grouped in rewriter.grouped {
        rewritten.entry(grouped.input.index)?.assign(grouped.finish()?);
    }
    Some(rewritten)
}

/// Where an expression is evaluated.
#[derive(Clone, Copy)]
enum Scope<'a> {
    /// For each joined row.
    Rows,
    /// For each group of these expressions. The planner must still find them in it.
    Groups(&'a [NodeRef]),
    /// In a query so many levels down.
    Subquery(u32),
}

impl Scope<'_> {
    fn depth(self) -> u32 {
        if let Self::Subquery(depth) = self { depth } else { 0 }
    }
}

struct Rewriter<'a> {
    query: Ref<Query>,
    grouped: Vec<GroupedInput<'a>>,
    is_refused: bool,
}

impl<'a> Inputs<'a> for Rewriter<'a> {
    fn grouped(&mut self) -> &mut [GroupedInput<'a>] {
        &mut self.grouped
    }

    fn above_joins(&mut self, expression: NodeRef) -> NodeRef {
        self.rewrite(expression, Scope::Rows)
    }
}

impl Rewriter<'_> {
    fn rewrite_query(&mut self) -> Option<Ref<Query>> {
        let query = self.query;
        let clauses = if query.is_grouped() { nodes!(query.groupClause) } else { nodes!(query.distinctClause) };
        // From PostgreSQL 18 on, the expressions of GROUP BY are in the range table, and the target list refers to them.
        let has_group_entry = query.entries().any(|entry| compat::group_expressions(entry).is_some());
        let groups = if has_group_entry { Vec::new() } else { nodes!(query.targetList).values_for(clauses).to_vec() };
        let outputs = child!(query.targetList).map(|outputs| self.rewrite(outputs, Scope::Groups(&groups)));
        let having = child!(query.havingQual).map(|having| self.rewrite(having, Scope::Groups(&groups)));
        set!(query, targetList = Nil, havingQual = Nil);
        let rewritten = query.node().map_children(&mut |child| self.rewrite(child, Scope::Rows)).as_query()?;
        set!(rewritten, targetList = outputs.map(NodeRef::as_list), havingQual = having);
        Some(rewritten)
    }

    fn rewrite(&mut self, node: NodeRef, scope: Scope) -> NodeRef {
        let replacement = match (node.view(), scope) {
            (View::Var(column), _) if column.varlevelsup == scope.depth() => self.column(column),
            (View::Query(_), _) => Some(self.rewrite_children(node, Scope::Subquery(scope.depth() + 1))),
            (View::Aggref(call), Scope::Groups(_)) if call.agglevelsup == 0 => aggregates::split(call, self),
            // An aggregate of this level that is written in a subquery.
            (View::Aggref(call), _) if call.agglevelsup == scope.depth() => None,
            (_, Scope::Groups(groups)) if groups.iter().any(|group| group.equals(node)) => {
                Some(self.rewrite(node, Scope::Rows))
            }
            (_, Scope::Rows) => Some(self.row_expression(node)),
            _ => Some(self.rewrite_children(node, scope)),
        };
        self.is_refused |= replacement.is_none();
        replacement.unwrap_or(node)
    }

    fn rewrite_children(&mut self, node: NodeRef, scope: Scope) -> NodeRef {
        node.map_children(&mut |child| self.rewrite(child, scope))
    }

    fn column(&mut self, column: Ref<Var>) -> Option<NodeRef> {
        // A whole row of a join, or a column that USING merges with a cast or COALESCE.
        if self.query.entry(column.varno)?.is_join() {
            return None;
        }
        match self.grouped.iter_mut().find(|grouped| grouped.input.index == column.varno) {
            None => Some(column.node().copy()),
            Some(grouped) if column.varattno > 0 && keys::has_exact_equality(column.node()) => {
                Some(grouped.column_key(column))
            }
            Some(_) => None,
        }
    }

    /// Prefers a whole expression as a key, because it has no more distinct values than its columns.
    fn row_expression(&mut self, node: NodeRef) -> NodeRef {
        let is_source = |grouped: &&mut GroupedInput| !grouped.input.is_nullable() && grouped.input.can_compute(node);
        if keys::is_self_contained(node)
            && keys::has_exact_equality(node)
            && let Some(grouped) = self.grouped.iter_mut().find(is_source)
        {
            return grouped.output(node);
        }
        match node.as_op() {
            Some(call) => node.map_children(&mut |operands| operands.map_children(&mut |it| self.operand(call, it))),
            None => self.rewrite_children(node, Scope::Rows),
        }
    }

    /// A column that is only compared can be a key even if its equal values differ.
    fn operand(&mut self, call: Ref<OpExpr>, operand: NodeRef) -> NodeRef {
        if let Some(column) = operand.as_var().filter(|column| column.varlevelsup == 0 && column.varattno > 0)
            && let Some(grouped) = self.grouped.iter_mut().find(|grouped| grouped.input.index == column.varno)
            && keys::respects_equality(call, operand)
        {
            return grouped.column_key(column);
        }
        self.rewrite(operand, Scope::Rows)
    }
}
