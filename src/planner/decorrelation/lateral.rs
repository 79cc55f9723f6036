//! Decorrelates LATERAL subqueries that group, rank, limit or combine their rows. PostgreSQL pulls up the others.

use super::keyed::Keyed;
use super::level::Level;
use super::site::{Site, Tests};
use super::trees::{
    add_conditions, add_key, add_output, all_conditions, column_name, columns_of_level, conditions, is_preserved,
    is_total, outer_columns, own_columns, provides, separate_equal_outputs,
};
use super::worst_case::Usage;
use crate::pg::compat;
use crate::pg::memory::stack;
use crate::pg::node::construct::{all_of, from, select};
use crate::pg::node::{JoinKind, NodeList, NodeRef, Ref, child, children, field, items, nodes, set};
use crate::pg::pg_sys::{FromExpr, Query, RangeTblEntry, Var};

/// A LATERAL subquery in FROM.
#[derive(Clone, Copy)]
struct Lateral {
    index: i32,
    entry: Ref<RangeTblEntry>,
    query: Ref<Query>,
}

pub fn rewrite(level: &mut Level<'_>) -> bool {
    rewrite_list(level, level.tree)
}

fn rewrite_list(level: &mut Level<'_>, tree: Ref<FromExpr>) -> bool {
    let (mut left, mut is_changed) = (Vec::new(), false);
    for item in children!(tree.fromlist) {
        is_changed |= rewrite_join(level, item);
        if let Some(lateral) = Lateral::find(level, item, &left) {
            if let Some(join) = lateral.join_totals(level, left.clone()) {
                (left, is_changed) = (vec![join], true);
            } else if let Some(conditions) = lateral.uncorrelate(level, &left) {
                add_conditions(tree, conditions);
                is_changed = true;
            }
        }
        left.push(item);
    }
    set!(tree, fromlist = NodeList::of(left));
    is_changed
}

fn rewrite_join(level: &mut Level<'_>, item: NodeRef) -> bool {
    stack::check_depth();
    if let Some(list) = item.cast() {
        return rewrite_list(level, list);
    }
    let Some((join, left, right)) =
        item.as_join().and_then(|join| Some((join, child!(join.larg)?, child!(join.rarg)?)))
    else {
        return false;
    };
    let is_changed = rewrite_join(level, left) | rewrite_join(level, right);
    let Some(lateral) = Lateral::find(level, right, &[left]) else { return is_changed };
    let is_inner = match join.kind() {
        JoinKind::Inner => true,
        JoinKind::Left => child!(join.quals).and_then(NodeRef::constant_value) == Some(true),
        // The subquery's rows remain without a left row, and so without a key.
        _ => return is_changed,
    };
    if is_inner
        && let Some(entry) = level.query.entry(join.rtindex)
        && let Some(left) = lateral.join_totals(level, vec![left])
    {
        set!(join, larg = left);
        // The subquery always has a row.
        set!(join, jointype = JoinKind::Inner);
        set!(entry, jointype = JoinKind::Inner);
        for column in own_columns(level.query) {
            // SAFETY: the column belongs to the private copy.
            compat::remove_nulling_join(unsafe { &mut *column.raw() }, join.rtindex);
        }
        return true;
    }
    let Some(conditions) = lateral.uncorrelate(level, &[left]) else { return is_changed };
    set!(join, quals = all_of(conditions.into_iter().chain(child!(join.quals))));
    true
}

/// An output that is a plain column of an entry, if more sort keys would change only the order of the query's result.
fn sortable_column(query: Ref<Query>, index: i32) -> Option<Ref<Var>> {
    let is_plain = !(query.is_grouped() || query.hasWindowFuncs || query.hasTargetSRFs || query.has_limit())
        && query.distinctClause.is_null();
    let mut columns = query.outputs().filter_map(|output| output.value().as_var());
    columns.find(|column| is_plain && column.varno == index && column.varlevelsup == 0)
}

/// Appends a subquery's keys and row number to ORDER BY. They are nulled by the same outer joins as its column `model`.
fn restore_order(query: Ref<Query>, keyed: &Keyed, model: Ref<Var>) -> Option<()> {
    for output in keyed.sort_columns()? {
        let (column, value) = (model.copy(), output.value());
        set!(column, varattno = output.resno, varnosyn = model.varno as u32, varattnosyn = output.resno);
        set!(column, vartype = value.result_type(), vartypmod = value.typmod(), varcollid = value.collation());
        let clause = add_key(query, column.node());
        set!(items!(query.targetList, TargetEntry).next_back()?, resjunk = true);
        set!(query, sortClause = nodes!(query.sortClause).append(clause?));
    }
    Some(())
}

impl Lateral {
    /// The item, if it is in the scope and refers to `left`, but to no other item.
    fn find(level: &Level<'_>, item: NodeRef, left: &[NodeRef]) -> Option<Self> {
        let index = item.as_table_ref()?.rtindex;
        let entry = level.query.entry(index).filter(|entry| entry.lateral)?;
        let query = field!(entry.subquery)?;
        let references = outer_columns(query);
        let is_of_left = references.iter().all(|column| left.iter().any(|item| provides(*item, column.varno)));
        let is_candidate = !references.is_empty() && is_of_left && level.is_in_scope_by_plan(query) != Some(false);
        is_candidate.then_some(Self { index, entry, query })
    }

    /// `None` if a join could raise other errors, or has no bounded cost.
    fn site(self, level: &Level<'_>, left: &[NodeRef]) -> Option<Site> {
        let bounds = level.bounds(&level.demand()?, self.query, Usage::default())?;
        let (query, tree) = (level.query, level.tree.node());
        let is_left = |index: i32| left.iter().any(|item| provides(*item, index));
        // A column of a join may stand for one of the subquery.
        let is_result = |node: NodeRef| {
            let is_source = |index| index == self.index || query.entry(index).is_some_and(|entry| entry.is_join());
            node.as_var().is_some_and(|column| is_source(column.varno))
        };
        let tests_result = |condition: &NodeRef| condition.contains(&mut |node| is_result(node));
        let is_filter = |condition: &NodeRef| {
            columns_of_level(*condition, 0).iter().all(|it| is_left(it.varno) && is_preserved(tree, it.varno))
        };
        let filters: Vec<_> = conditions(tree).into_iter().filter(is_filter).collect();

        let (tests, others): (Vec<_>, Vec<_>) = all_conditions(tree).into_iter().partition(tests_result);
        let repeated: Vec<_> = left.iter().flat_map(|item| all_conditions(*item)).chain(filters.clone()).collect();
        let is_repeated = |it: &NodeRef| it.constant_value() == Some(true) || repeated.iter().any(|own| own.is(*it));
        let keeps_rows = |entry: Ref<RangeTblEntry>| {
            entry.is_join() || field!(entry.subquery).is_some_and(|it| is_total(it) && it.havingQual.is_null())
        };
        let mut entries = query.entries().zip(1..).filter(|(_, index)| provides(tree, *index));
        let is_exhaustive = entries.all(|(entry, index)| is_left(index) || keeps_rows(entry))
            && others.iter().all(is_repeated)
            && tests.iter().all(|test| columns_of_level(*test, 0).iter().any(|column| column.varno == self.index))
            && level.statement.is_consumed(query, None);

        let mut tests = Tests::of(&tests, &|_| false);
        if !query.is_grouped() {
            tests = tests.max(level.tests_of_outputs(&is_result));
        }
        let items = left.to_vec();
        Some(Site { items, filters, branch: Vec::new(), tests, is_exhaustive, may_stop_early: false, bounds })
    }

    /// Joins the aggregates to `left`. The subquery only computes its outputs from them, and the planner pulls it up.
    fn join_totals(self, level: &mut Level<'_>, left: Vec<NodeRef>) -> Option<NodeRef> {
        let query = Some(self.query).filter(|it| is_total(*it) && it.havingQual.is_null() && level.can_join(*it))?;
        let site = self.site(level, &left)?;
        let (join, outputs) = level.join_totals(left, query, &site)?;
        let (entry, projection) = (self.entry, select(from([], [])));
        for output in outputs {
            output.shift_levels(1, 0);
            add_output(projection, output);
        }
        separate_equal_outputs(projection);
        set!(entry, subquery = projection);
        Some(join)
    }

    /// Makes it an ordinary subquery with additional columns, and returns its join conditions.
    fn uncorrelate(self, level: &mut Level<'_>, left: &[NodeRef]) -> Option<Vec<NodeRef>> {
        let Self { index, entry, query } = self;
        let applies = if query.is_grouped() {
            !query.groupClause.is_null()
        } else {
            query.has_limit()
                || query.hasWindowFuncs
                || !query.distinctClause.is_null()
                || !query.setOperations.is_null()
        };
        let sorted_by = match level.statement.order.observed_entries(level.query) {
            [] => None,
            [only] if *only == index => Some(sortable_column(level.query, index)?),
            _ => return None,
        };
        if !applies
            || !level.statement.order.allows_regrouping(query)
            || own_columns(level.query).iter().any(|column| column.varno == index && column.varattno == 0)
        {
            return None;
        }
        // A condition on its columns is tested for the rows of all keys.
        let site = self.site(level, left).filter(|site| site.tests != Tests::Fallible)?;
        let (keyed, names) = (level.keyed(query.copy(), &site, query.is_grouped())?, field!(entry.eref)?);
        if let Some(model) = sorted_by {
            restore_order(level.query, &keyed, model)?;
        }
        let added = keyed.query.outputs().skip(query.outputs().count());
        let columns = added.map(column_name).fold(nodes!(names.colnames), NodeList::append);
        set!(names, colnames = columns);
        set!(entry, subquery = keyed.query);
        set!(entry, lateral = false);
        Some(keyed.conditions(index))
    }
}
