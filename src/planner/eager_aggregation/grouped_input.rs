//! Builds the subquery that replaces an input of a join.

use super::join_tree::Input;
use crate::pg::node::{NodeList, NodeRef, Ref, View, construct, copy_with, field, set};
use crate::pg::pg_sys::{Query, RangeTblEntry, Var};

pub struct GroupedInput<'a> {
    pub input: &'a Input,
    /// Has no outputs until [`Self::finish`].
    subquery: Ref<Query>,
    /// The keys and the partial aggregates, in terms of the subquery.
    outputs: Vec<NodeRef>,
}

impl<'a> GroupedInput<'a> {
    /// The subquery takes over the input's privilege checks and policies.
    pub fn new(query: Ref<Query>, input: &'a Input, filters: Vec<NodeRef>) -> Option<Self> {
        let subquery = query.select_from_table(query.entry(input.index)?, []);
        subquery.node().renumber(input.index, 1);
        set!(field!(subquery.jointree)?, quals = construct::all_of(filters.into_iter().map(in_subquery)));
        Some(Self { input, subquery, outputs: Vec::new() })
    }

    /// Groups by a column, and returns the reference that replaces this one. It may be in a subquery or below an outer join.
    pub fn column_key(&mut self, column: Ref<Var>) -> NodeRef {
        let number = self.add(column.node());
        copy_with!(column, varattno = number, varnosyn = column.varno.cast_unsigned(), varattnosyn = number).node()
    }

    /// Adds a key or a partial aggregate, and returns its column as seen above all joins.
    pub fn output(&mut self, value: NodeRef) -> NodeRef {
        let column = value.as_column(self.input.index, self.add(value));
        for join in &self.input.nulling_joins {
            column.mark_nullable_by(*join);
        }
        column
    }

    /// Whether an expression can be computed below the joins, although its value is needed above them.
    /// An outer join replaces that value by NULL, so the expression must be NULL for a row of NULLs.
    pub fn can_supply(&self, value: NodeRef) -> bool {
        // `NULL = ANY ('{}')` is false.
        let has_array_test = || value.contains(&mut |node| matches!(node.view(), View::ScalarArrayOpExpr(_)));
        self.input.can_compute(value) && !(self.input.is_nullable() && (value.is_nonstrict() || has_array_test()))
    }

    fn add(&mut self, value: NodeRef) -> i16 {
        in_subquery(value).intern(&mut self.outputs) as i16 + 1
    }

    /// The range table entry. `None` without keys, because the subquery would return a row even for no input.
    pub fn finish(self) -> Option<Ref<RangeTblEntry>> {
        let mut targets = Vec::new();
        let mut names = Vec::new();
        let mut keys = Vec::new();
        for (value, number) in self.outputs.iter().zip(1..) {
            let name = format!("column{number}");
            let target = value.as_target(number, &name);
            if value.as_aggref().is_none() {
                set!(target, ressortgroupref = number as u32);
                keys.push(construct::group_clause(*value, target.ressortgroupref, true));
            }
            targets.push(target);
            names.push(construct::name(&name));
        }
        if keys.is_empty() {
            return None;
        }
        let has_aggregates = keys.len() < targets.len();
        set!(self.subquery, hasAggs = has_aggregates, targetList = targets, groupClause = NodeList::of(keys));
        Some(construct::subquery_entry(self.subquery, construct::alias(c"partial", names)))
    }
}

/// A copy of an expression that reads the subquery's only table.
fn in_subquery(node: NodeRef) -> NodeRef {
    match node.as_var() {
        Some(column) => node.as_column(1, column.varattno),
        None => node.map_children(&mut in_subquery),
    }
}
