//! Decorrelates LATERAL subqueries that aggregate or have a LIMIT.

use super::keyed::{Keyed, is_total};
use super::level::{Level, add_key, add_output, columns_of_level};
use super::rewrite::column_name;
use crate::pg::compat;
use crate::pg::memory::stack;
use crate::pg::node::construct::{all_of, from, select};
use crate::pg::node::{JoinKind, NodeList, NodeRef, Ref, child, children, field, items, nodes, set};
use crate::pg::pg_sys::{Query, RangeTblEntry, Var};

/// A LATERAL subquery in FROM.
#[derive(Clone, Copy)]
struct Lateral {
    index: i32,
    entry: Ref<RangeTblEntry>,
    query: Ref<Query>,
}

pub fn rewrite(level: &mut Level<'_>) -> bool {
    let (tree, mut left, mut is_changed) = (level.tree, Vec::new(), false);
    for item in children!(tree.fromlist) {
        is_changed |= rewrite_join(level, item);
        if let Some(lateral) = Lateral::find(level, item, &left) {
            if let Some(join) = lateral.join_totals(level, left.clone()) {
                (left, is_changed) = (vec![join], true);
            } else if let Some(conditions) = lateral.uncorrelate(level) {
                set!(tree, quals = all_of(child!(tree.quals).into_iter().chain(conditions)));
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
    let Some((join, left, right)) =
        item.as_join().and_then(|join| Some((join, child!(join.larg)?, child!(join.rarg)?)))
    else {
        return false;
    };
    let is_changed = rewrite_join(level, left) | rewrite_join(level, right);
    let Some(lateral) = Lateral::find(level, right, &[left]) else { return is_changed };
    let is_inner = join.kind() == JoinKind::Inner || child!(join.quals).and_then(NodeRef::constant_value) == Some(true);
    if is_inner
        && let Some(entry) = level.query.entry(join.rtindex)
        && let Some(left) = lateral.join_totals(level, vec![left])
    {
        set!(join, larg = left);
        // The subquery always has a row.
        set!(join, jointype = JoinKind::Inner);
        set!(entry, jointype = JoinKind::Inner);
        for column in columns_of_level(level.query.node(), -1) {
            // SAFETY: the column belongs to the private copy.
            compat::remove_nulling_join(unsafe { &mut *column.raw() }, join.rtindex);
        }
        return true;
    }
    let Some(conditions) = lateral.uncorrelate(level) else { return is_changed };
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

/// Whether an item of FROM contains a range table entry.
fn provides(item: NodeRef, index: i32) -> bool {
    let own = item.as_table_ref().map(|table| table.rtindex).or_else(|| Some(item.as_join()?.rtindex));
    own == Some(index) || (item.as_query().is_none() && item.any_child(&mut |child| provides(child, index)))
}

impl Lateral {
    /// The item, if it refers only to `left`.
    fn find(level: &Level<'_>, item: NodeRef, left: &[NodeRef]) -> Option<Self> {
        let index = item.as_table_ref()?.rtindex;
        let entry = level.query.entry(index).filter(|entry| entry.lateral)?;
        let query = field!(entry.subquery)?;
        columns_of_level(query.node(), 0)
            .iter()
            .all(|column| left.iter().any(|item| provides(*item, column.varno)))
            .then_some(Self { index, entry, query })
    }

    /// Joins the aggregates to `left`. The subquery only computes its outputs from them, and the planner pulls it up.
    fn join_totals(self, level: &mut Level<'_>, left: Vec<NodeRef>) -> Option<NodeRef> {
        let query = Some(self.query).filter(|query| is_total(*query) && level.can_join(*query))?;
        let (join, outputs) = level.join_totals(left, query, true)?;
        let (entry, projection) = (self.entry, select(from([], [])));
        for output in outputs {
            output.shift_levels(1, 0);
            add_output(projection, output);
        }
        set!(entry, subquery = projection);
        Some(join)
    }

    /// Makes it an ordinary subquery with additional columns, and returns its join conditions.
    fn uncorrelate(self, level: &mut Level<'_>) -> Option<Vec<NodeRef>> {
        let Self { index, entry, query } = self;
        let applies = if query.is_grouped() { !query.groupClause.is_null() } else { query.has_limit() };
        let sorted_by = match level.order.observed_entries(level.query) {
            [] => None,
            [only] if *only == index => Some(sortable_column(level.query, index)?),
            _ => return None,
        };
        if !applies
            || !level.order.allows_regrouping(query)
            || columns_of_level(level.query.node(), -1)
                .iter()
                .any(|column| column.varno == index && column.varattno == 0)
        {
            return None;
        }
        let (keyed, names) = (level.keyed(query.copy(), query.is_grouped(), false)?, field!(entry.eref)?);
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
