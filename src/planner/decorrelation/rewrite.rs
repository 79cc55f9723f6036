//! Finds correlated aggregate subqueries at any depth and rewrites them as joins.

use super::restriction::restriction;
use super::safety::is_count;
use super::subquery::{Correlated, shares_ctes};
use super::{Form, may_prefer_scans};
use crate::pg::node::build::coalesce;
use crate::pg::node::{
    EntryKind, JoinKind, NodeList, NodeRef, Ref, bigint, c_string, child, children, construct, field, items, make,
    nodes, set,
};
use crate::pg::pg_sys::{Aggref, FromExpr, JoinExpr, Query, TargetEntry};
use crate::planner::row_order::RowOrder;
use std::ffi::CStr;

/// The alias of a grouped subquery.
pub const GROUPED: &CStr = c"grouped";

/// Whether an unplanned statement has correlated aggregates that can be joined, and reads a distributed table or one with a vectorized scan.
pub fn has_any(statement: Ref<Query>) -> bool {
    let levels = statement.levels();
    let skips_outputs = has_grouping_sets(&levels);
    levels.iter().any(|level| !correlated_in(*level, skips_outputs).is_empty())
        && levels.iter().flat_map(|level| level.entries()).filter_map(|entry| entry.relation()).any(may_prefer_scans)
}

/// A copy of an unplanned statement with those subqueries joined; `None` if it would equal another form.
pub fn alternative(statement: Ref<Query>, form: Form) -> Option<Ref<Query>> {
    let copy = statement.copy();
    let (skips_outputs, mut is_restricted) = (has_grouping_sets(&copy.levels()), false);
    let (mut order, mut is_changed) = (RowOrder::of(copy), false);
    // Each level is rewritten before the walk enters it, so the subqueries that restrictions copy are rewritten too.
    copy.node().walk(|node| {
        if let Some(query) = node.as_query().filter(|query| !order.keeps_input(*query)) {
            let subqueries = correlated_in(query, skips_outputs);
            is_changed |= !subqueries.is_empty();
            if join_all(query, &subqueries, form) {
                (order, is_restricted) = (RowOrder::of(copy), true);
            }
        }
    });
    (is_changed && (form != Form::Restricted || is_restricted)).then_some(copy)
}

/// Grouping sets distinguish two references to a subquery's value, but not two to a joined column.
fn has_grouping_sets(levels: &[Ref<Query>]) -> bool {
    levels.iter().any(|level| !level.groupingSets.is_null())
}

/// The subqueries of one level that can be joined: those in WHERE, and in the outputs of a query that does not aggregate.
fn correlated_in(query: Ref<Query>, skips_outputs: bool) -> Vec<Correlated> {
    let mut found = Vec::new();
    // Locked or modified rows are rechecked one by one.
    let is_plain = query.is_select() && query.rowMarks.is_null() && query.setOperations.is_null();
    if !is_plain || !query.hasSubLinks || field!(query.jointree).is_none_or(|tree| tree.fromlist.is_null()) {
        return found;
    }
    let outputs = child!(query.targetList).filter(|_| !query.hasAggs && query.groupClause.is_null() && !skips_outputs);
    query.where_clause().into_iter().chain(outputs).for_each(|clause| collect(clause, &mut found));
    found.retain(|subquery| shares_ctes(query, subquery.query));
    found
}

fn collect(node: NodeRef, found: &mut Vec<Correlated>) {
    match node.as_sublink() {
        Some(link) => found.extend(Correlated::examine(link)),
        None => node.for_each_child(|child| collect(child, found)),
    }
}

/// Joins subqueries with their query, and returns whether any was restricted.
fn join_all(query: Ref<Query>, subqueries: &[Correlated], form: Form) -> bool {
    let Some(tree) = field!(query.jointree).filter(|_| !subqueries.is_empty()) else { return false };
    let restrict = |subquery| if form == Form::Restricted { restriction(query, subqueries, subquery) } else { None };
    let restrictions: Vec<_> = subqueries.iter().map(restrict).collect();
    let mut replacements = Vec::with_capacity(subqueries.len());
    for (subquery, restriction) in subqueries.iter().zip(&restrictions) {
        let columns = match form {
            Form::Lateral => join_lateral(query, tree, subquery),
            Form::Grouped | Form::Restricted => join_groups(query, tree, subquery, *restriction),
        };
        let value = columns.substitute(subquery.value.copy(), &subquery.calls);
        value.shift_levels(-1, 1);
        replacements.push((subquery.link.node(), value));
    }
    set!(tree, quals = child!(tree.quals).map(|quals| replace(quals, &replacements)));
    set!(query, targetList = child!(query.targetList).map(|outputs| replace(outputs, &replacements).as_list()));
    restrictions.iter().any(Option::is_some)
}

fn replace(node: NodeRef, replacements: &[(NodeRef, NodeRef)]) -> NodeRef {
    match replacements.iter().find(|(link, _)| link.is(node)) {
        Some((_, value)) => *value,
        None => node.map_operands(&mut |operand| replace(operand, replacements)),
    }
}

fn join_lateral(query: Ref<Query>, tree: Ref<FromExpr>, subquery: &Correlated) -> AggregateColumns {
    set!(subquery.query, targetList = outputs(subquery, 0));
    let table = add_subquery(query, subquery.query, c"lateral", true);
    set!(tree, fromlist = nodes!(tree.fromlist).append(construct::table_ref(table)));
    AggregateColumns { table, join: None, keys: 0 }
}

fn join_groups(
    query: Ref<Query>,
    tree: Ref<FromExpr>,
    subquery: &Correlated,
    restriction: Option<NodeRef>,
) -> AggregateColumns {
    group_by_keys(subquery, restriction);
    let table = add_subquery(query, subquery.query, GROUPED, false);
    let conditions = subquery.correlations.iter().enumerate().map(|(position, key)| key.join_clause(table, position));
    let join = add_left_join(query, children!(tree.fromlist), table, conditions);
    set!(tree, fromlist = [join]);
    AggregateColumns { table, join: Some(join.rtindex), keys: subquery.correlations.len() }
}

/// Replaces the subquery's correlations by a GROUP BY.
fn group_by_keys(subquery: &Correlated, restriction: Option<NodeRef>) {
    let Correlated { query, tree, correlations, conditions, .. } = subquery;
    let clauses = correlations.iter().zip(1..).map(|(it, reference)| construct::group_clause(it.key, reference, true));
    set!(*tree, quals = construct::all_of(conditions.iter().copied().chain(restriction)));
    set!(
        *query,
        hasSubLinks = query.hasSubLinks || restriction.is_some(),
        targetList = outputs(subquery, correlations.len()),
        groupClause = NodeList::of(clauses)
    );
}

/// The target list of a joined subquery: so many grouping keys, and then its aggregates.
fn outputs(subquery: &Correlated, keys: usize) -> NodeList {
    let grouped = subquery.correlations.iter().take(keys).map(|correlation| (correlation.key, c"key"));
    let calls = subquery.calls.iter().map(|call| (call.node(), c"aggregate"));
    NodeList::of(grouped.chain(calls).zip(1..).map(|((value, name), number)| {
        let entry = construct::target(value.copy(), number, Some(name));
        if number as usize <= keys {
            set!(entry, ressortgroupref = number as u32);
        }
        entry
    }))
}

/// Where the outer query finds the aggregates of a joined subquery.
#[derive(Clone, Copy)]
struct AggregateColumns {
    /// The subquery's range table index.
    table: i32,
    /// The outer join that makes them NULL for a missing group.
    join: Option<i32>,
    /// The number of columns before them.
    keys: usize,
}

impl AggregateColumns {
    /// Replaces the aggregates of an expression by their columns.
    fn substitute(self, node: NodeRef, calls: &[Ref<Aggref>]) -> NodeRef {
        let Some(call) = node.as_aggref() else {
            return node.map_operands(&mut |operand| self.substitute(operand, calls));
        };
        let Some(position) = calls.iter().position(|other| other.node().equals(node)) else { return node };
        let column = node.as_column(self.table, (self.keys + position) as i16 + 1);
        let Some(join) = self.join else { return column };
        column.mark_nullable_by(join);
        if is_count(call) { coalesce([column, bigint(0)]) } else { column }
    }
}

/// Adds a subquery with named outputs to the range table, and returns its index.
pub fn add_subquery(query: Ref<Query>, subquery: Ref<Query>, name: &CStr, is_lateral: bool) -> i32 {
    let columns = items!(subquery.targetList, TargetEntry).map(column_name);
    let entry = construct::subquery_entry(subquery, construct::alias(name, columns));
    set!(entry, alias = construct::alias(name, []), lateral = is_lateral);
    query.add_entry(entry)
}

/// For the column list of an alias.
pub fn column_name(output: Ref<TargetEntry>) -> NodeRef {
    construct::string(c_string!(output.resname).unwrap_or_default())
}

/// `(left, ...) LEFT JOIN right ON conditions`. No column refers to the join's range table entry, so it needs no aliases.
pub fn add_left_join(
    query: Ref<Query>,
    left: Vec<NodeRef>,
    right: i32,
    conditions: impl IntoIterator<Item = NodeRef>,
) -> Ref<JoinExpr> {
    let names = construct::alias(c"unnamed_join", []);
    let entry =
        make!(RangeTblEntry, rtekind = EntryKind::Join, jointype = JoinKind::Left, eref = names, inFromCl = true);
    make!(
        JoinExpr,
        jointype = JoinKind::Left,
        larg = if let [only] = left[..] { only } else { construct::from(left, []).node() },
        rarg = construct::table_ref(right),
        quals = construct::all_of(conditions),
        rtindex = query.add_entry(entry)
    )
}
