//! Turns a correlated subquery into one that computes its result for all keys at once.
//!
//! Equalities with outer columns become the keys. For other correlations, the subquery is joined with the distinct values of the
//! outer columns, which then are the keys (Neumann and Kemper, Unnesting Arbitrary Queries, 2015).

use super::level::{Level, add_key, add_output, add_source, columns_of_level, expose_outputs};
use super::safety::is_count;
use super::subquery::Correlation;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::{self, BuiltinType, RelKind};
use crate::pg::compat;
use crate::pg::node::build::{Strategy, coalesce};
use crate::pg::node::construct::{self, all_of, table_ref};
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::{
    JoinKind, Nil, NodeList, NodeRef, Ref, View, bigint, child, children, comparison, field, make, set,
};
use crate::pg::pg_sys::{self, Oid, Query, TargetEntry, Var};
use crate::planner::cte_inlining::is_materialized;
use crate::planner::row_order::mark_unordered;
use BuiltinType::*;

/// A subquery whose outputs are followed by its keys, and then by a row number if it has `ranks`.
pub struct Keyed {
    pub query: Ref<Query>,
    outputs: usize,
    correlations: Vec<Correlation>,
    /// OFFSET and LIMIT within each key.
    ranks: Option<(i64, i64)>,
}

impl Keyed {
    /// The keys and the row number, which restore the order within each key. `None` without a row number.
    pub fn sort_columns(&self) -> Option<Vec<Ref<TargetEntry>>> {
        self.ranks.map(|_| self.query.outputs().skip(self.outputs).collect())
    }

    /// The conditions that join it as range table entry `index`.
    pub fn conditions(&self, index: i32) -> Vec<NodeRef> {
        let keys = self.correlations.iter().zip(self.outputs..).map(|(key, at)| key.join_clause(index, at));
        let mut conditions: Vec<_> = keys.collect();
        if let Some((offset, count)) = self.ranks {
            let rank = bigint(0).as_column(index, (self.outputs + self.correlations.len() + 1) as i16);
            conditions.push(Strategy::LessEqual.apply(rank, bigint(offset + count)));
            conditions.extend((offset > 0).then(|| Strategy::Greater.apply(rank, bigint(offset))));
        }
        conditions
    }
}

/// OFFSET and LIMIT, if they are constants.
pub fn limits(query: Ref<Query>) -> Option<(i64, i64)> {
    let number = |node: NodeRef| {
        node.without_implicit_casts().constant_value::<i32>().map(i64::from).filter(|number| *number >= 0)
    };
    let limits = (child!(query.limitOffset).map_or(Some(0), number)?, number(child!(query.limitCount)?)?);
    (!query.has_ties()).then_some(limits)
}

/// Whether a query returns exactly one row of aggregates.
pub fn is_total(query: Ref<Query>) -> bool {
    query.hasAggs
        && query.groupClause.is_null()
        && query.havingQual.is_null()
        && !query.has_limit()
        && query.sortClause.is_null()
}

/// Whether no outer join can null a table's columns.
fn is_preserved(item: NodeRef, index: i32) -> bool {
    crate::pg::memory::stack::check_depth();
    let parts = match item.view() {
        View::FromExpr(list) => children!(list.fromlist),
        View::JoinExpr(join) if join.kind() == JoinKind::Inner => {
            child!(join.larg).into_iter().chain(child!(join.rarg)).collect()
        }
        View::JoinExpr(join) if join.kind() == JoinKind::Left => Vec::from_iter(child!(join.larg)),
        _ => return item.as_table_ref().is_some_and(|table| table.rtindex == index),
    };
    parts.into_iter().any(|part| is_preserved(part, index))
}

/// Whether equal values of a column are indistinguishable.
fn has_identity(column: Ref<Var>) -> bool {
    matches!(
        BuiltinType::of(column.vartype),
        Some(Bool | Int2 | Int4 | Int8 | Date | Time | Timestamp | TimestampTz | Uuid | Text | Varchar)
    ) && equal_by_bytes(column.varcollid, column.vartype)
}

fn redirect(column: Ref<Var>, index: i32, number: i16) {
    column.assign(construct::var(index, number, column.vartype, column.vartypmod, column.varcollid));
}

impl Level<'_> {
    /// Whether a subquery of this level may run in full, and more than once. A materialized CTE is computed in any case.
    pub(super) fn can_precompute(&mut self, subquery: Ref<Query>) -> bool {
        self.nesting.add(subquery.node(), self.query);
        self.nesting.closure(subquery, |cte| !is_materialized(cte)).iter().all(|level| is_infallible(level.node()))
    }

    /// Changes `query`, which must be a copy of a subquery. If `groups`, the keys are added to its GROUP BY.
    /// If `is_exhaustive`, it ran for each row of [`Self::filtered_table`], so its outputs may fail as long as no other keys are computed.
    pub(super) fn keyed(&mut self, query: Ref<Query>, groups: bool, is_exhaustive: bool) -> Option<Keyed> {
        let mut ranks = if query.has_limit() { Some(limits(query)?) } else { None };
        set!(query, limitCount = Nil);
        set!(query, limitOffset = Nil);
        let is_plain = query.distinctClause.is_null() && query.windowClause.is_null() && !query.hasTargetSRFs;
        let tree = field!(query.jointree).filter(|tree| is_plain && !tree.fromlist.is_null())?;
        let (conditions, can_fail) = (child!(tree.quals)?.conjuncts(), !self.can_precompute(query));
        if can_fail {
            let input = query.copy();
            set!(input, targetList = Nil);
            if !is_exhaustive || !self.can_precompute(input) {
                return None;
            }
        }
        let (mut correlations, mut local) = (Vec::new(), Vec::new());
        for condition in &conditions {
            match Correlation::of(*condition) {
                Some(found) => correlations.push(found),
                None => local.push(*condition),
            }
        }
        set!(tree, quals = all_of(local));
        let is_correlated = || !columns_of_level(query.node(), 0).is_empty();
        let is_required = can_fail || is_correlated();
        // Runtime filters restrict an aggregation to the outer keys, but not a LIMIT per key.
        if is_required || ranks.is_some() {
            match self.join_outer_values(query, &conditions, is_required) {
                Some(found) => correlations = found,
                None if is_required => return None,
                None => {}
            }
        }
        if correlations.is_empty() || is_correlated() {
            return None;
        }
        expose_outputs(query);
        let (outputs, order) = (query.outputs().count(), children!(query.sortClause));
        let keys = correlations.iter().map(|found| add_key(query, found.key)).collect::<Option<Vec<_>>>()?;
        let keys_and = |rest: Vec<NodeRef>| NodeList::of(keys.iter().map(|key| key.copy()).chain(rest));
        set!(query, sortClause = Nil);
        if groups {
            set!(query, groupClause = keys_and(children!(query.groupClause)));
        }
        if ranks.take_if(|ranks| *ranks == (0, 1)).is_some() {
            set!(query, hasDistinctOn = true);
            set!(query, distinctClause = keys_and(Vec::new()));
            set!(query, sortClause = keys_and(order));
        } else if ranks.is_some() {
            add_row_number(query, keys_and(Vec::new()), NodeList::of(order));
        }
        mark_unordered(query);
        Some(Keyed { query, outputs, correlations, ranks })
    }

    /// Replaces the outer columns by those of `SELECT DISTINCT columns FROM outer_table`. Unless required, only if that table is filtered.
    fn join_outer_values(
        &self,
        query: Ref<Query>,
        conditions: &[NodeRef],
        is_required: bool,
    ) -> Option<Vec<Correlation>> {
        // No row matches if a column of a strict condition is null, so the keys need not be null-safe.
        let strict = conditions.iter().filter(|condition| !condition.is_nonstrict());
        // `NULL <> ALL (empty array)` is true.
        let strict = strict
            .filter(|condition| !condition.contains(&mut |node| matches!(node.view(), View::ScalarArrayOpExpr(_))));
        let mut outer = Vec::new();
        for column in strict.flat_map(|condition| columns_of_level(*condition, 1)) {
            column.copy().node().intern(&mut outer);
        }
        let index = outer.first()?.as_var()?.varno;
        let (values, tree) = (self.filtered_table(index)?, field!(query.jointree)?);
        let mut keys = Vec::new();
        for column in &outer {
            let var = column.as_var().filter(|var| var.varno == index && var.varattno > 0 && has_identity(*var))?;
            keys.push(add_key(values, column.as_column(1, var.varattno))?);
        }
        set!(values, groupClause = NodeList::of(keys.clone()));
        let references =
            conditions.iter().copied().chain(child!(query.targetList)).flat_map(|node| columns_of_level(node, 1));
        let references = references
            .map(|column| Some((column, outer.iter().position(|known| known.equals(column.node()))?)))
            .collect::<Option<Vec<_>>>()?;
        field!(values.jointree).filter(|filtered| is_required || !filtered.quals.is_null())?;
        let source = add_source(query, values);
        set!(tree, quals = all_of(conditions.iter().copied()));
        set!(tree, fromlist = NodeList::of(children!(tree.fromlist).into_iter().chain([table_ref(source)])));
        for (column, at) in references {
            redirect(column, source, at as i16 + 1);
        }
        outer
            .into_iter()
            .zip(keys)
            .zip(1..)
            .map(|((value, clause), number)| {
                let operand = |column: NodeRef| {
                    if column.result_type() == BuiltinType::Varchar.oid() {
                        construct::relabel(column, BuiltinType::Text.oid(), -1, column.collation())
                    } else {
                        column
                    }
                };
                let [key, value] = [value.as_column(source, number), value].map(operand);
                let clause =
                    comparison(clause.cast::<pg_sys::SortGroupClause>()?.eqop, value.collation(), [key, value]);
                Some(Correlation { clause: clause.as_op()?, key, value })
            })
            .collect()
    }

    /// Whether the statement processes exactly the rows of [`Self::filtered_table`] for its only table.
    fn is_exhaustive(&self) -> bool {
        let (query, tree) = (self.query, self.tree);
        let is_source = |entry: &Ref<pg_sys::RangeTblEntry>| {
            !entry.lateral && !entry.is_join() && compat::group_expressions(*entry).is_none()
        };
        let sources = query.entries().take(self.original_entries).zip(1..).filter(|(entry, _)| is_source(entry));
        let [(_, index)] = Vec::from_iter(sources)[..] else { return false };
        let count = |tree: Ref<pg_sys::FromExpr>| child!(tree.quals).map_or(0, |quals| quals.conjuncts().len());
        let is_filter = |join: Ref<pg_sys::JoinExpr>| {
            join.kind() != JoinKind::Left
                && child!(join.quals).is_some_and(|quals| quals.constant_value() != Some(true))
        };
        self.nesting.ancestor(query, 1).is_none()
            && query.havingQual.is_null()
            && (!query.has_limit() || query.is_grouped())
            && !tree.node().contains(&mut |node| node.cast().is_some_and(is_filter))
            && self.filtered_table(index).and_then(|table| field!(table.jointree)).map(count) == Some(count(tree))
    }

    /// A query over a table of this level, with the conditions of WHERE that concern only that table.
    fn filtered_table(&self, index: i32) -> Option<Ref<Query>> {
        let entry = self.query.entry(index).filter(|entry| {
            entry.is_relation()
                && entry.relation_kind() != RelKind::FOREIGN_TABLE
                && entry.securityQuals.is_null()
                && entry.tablesample.is_null()
        })?;
        let tree = self.tree;
        let mut filters = child!(tree.quals)
            .filter(|_| is_preserved(tree.node(), index))
            .map_or_else(Vec::new, |quals| quals.copy().conjuncts());
        let is_foreign = |node: NodeRef| node.as_var().is_some_and(|var| var.varno != index || var.varlevelsup > 0);
        filters.retain(|filter| {
            is_infallible(*filter) && !filter.has_sublinks() && !filter.contains(&mut |node| is_foreign(node))
        });
        filters
            .iter()
            .flat_map(|filter| columns_of_level(*filter, 0))
            .for_each(|column| redirect(column, 1, column.varattno));
        Some(self.query.select_from_table(entry, filters))
    }

    /// Left-joins the aggregates of a subquery for which [`is_total`] holds. Returns the join and the outputs as expressions of this level.
    pub(super) fn join_totals(
        &mut self,
        left: Vec<NodeRef>,
        subquery: Ref<Query>,
        is_unconditional: bool,
    ) -> Option<(NodeRef, Vec<NodeRef>)> {
        let outputs =
            child!(subquery.targetList).filter(|outputs| !outputs.is_volatile() && !outputs.has_sublinks())?;
        let (query, mut calls) = (subquery.copy(), Vec::new());
        outputs.walk(|node| {
            if matches!(node.view(), View::Aggref(_) | View::GroupingFunc(_)) {
                node.intern(&mut calls);
            }
        });
        if !calls.iter().all(|call| call.cast().is_some_and(has_known_default)) {
            return None;
        }
        set!(query, targetList = Nil);
        for call in &calls {
            add_output(query, call.copy());
        }
        let keyed = self.keyed(query, true, is_unconditional && self.is_exhaustive())?;
        let (join, columns) = self.left_join(left, query, &|index| keyed.conditions(index));
        Some((join, subquery.outputs().map(|output| from_columns(output.value(), &calls, &columns)).collect()))
    }
}

/// Whether it is `count`, or returns NULL for no rows, and belongs to its own query.
fn has_known_default(call: Ref<pg_sys::Aggref>) -> bool {
    const HYPOTHETICAL_SET: u8 = b'h';

    call.agglevelsup == 0
        && catalog::is_builtin(call.aggfnoid)
        && call.aggfnoid.to_u32() != pg_sys::F_REGR_COUNT
        && call.aggkind as u8 != HYPOTHETICAL_SET
}

/// Moves an output up one level, with columns in place of aggregates. The count of a missing group is 0.
fn from_columns(node: NodeRef, calls: &[NodeRef], columns: &[NodeRef]) -> NodeRef {
    if let (Some(call), Some(at)) = (node.as_aggref(), calls.iter().position(|call| call.equals(node))) {
        return if is_count(call) { coalesce([columns[at].copy(), bigint(0)]) } else { columns[at].copy() };
    }
    let copy = node.map_children(&mut |child| from_columns(child, calls, columns));
    if let Some(column) = copy.as_var() {
        set!(column, varlevelsup = column.varlevelsup - 1);
    }
    copy
}

fn add_row_number(query: Ref<Query>, partition: NodeList, order: NodeList) {
    let frame = pg_sys::FRAMEOPTION_NONDEFAULT
        | pg_sys::FRAMEOPTION_ROWS
        | pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING
        | pg_sys::FRAMEOPTION_END_CURRENT_ROW;
    let window =
        make!(WindowClause, partitionClause = partition, orderClause = order, frameOptions = frame as i32, winref = 1);
    let function = Oid::from(pg_sys::F_ROW_NUMBER);
    let call = make!(WindowFunc, winfnoid = function, wintype = BuiltinType::Int8.oid(), winref = 1, location = -1);
    set!(query, windowClause = [window], hasWindowFuncs = true);
    add_output(query, call.node());
}
