//! Keeps a rewrite from raising errors for rows that PostgreSQL would not reach.
//!
//! A join may sort, hash or filter all rows, where PostgreSQL's plan stops after a few. If a level can be stopped, nothing in it may
//! fail, except the outputs of the statement: those are computed last, for the rows that are fetched.

use super::Baseline;
use super::level::Statement;
use super::safety::cannot_fail;
use super::sublinks::becomes_join;
use super::trees::{add_output, add_source, all_conditions, columns_of_level, conditions, is_total, move_down};
use crate::pg::compat;
use crate::pg::node::construct::{from, table_ref};
use crate::pg::node::infallible::name_of;
use crate::pg::node::{Nil, NodeList, NodeRef, Ref, SubLinkKind, child, copy_with, field, items, nodes, set};
use crate::pg::pg_sys::{Query, SubLink, TargetEntry};
use crate::planner::early_stop::Reader;
use crate::planner::nesting::body;

/// What can end a query before its last input row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    Never,
    /// The statement's reader, which usually fetches all rows.
    Reader,
    /// A LIMIT, a cursor, or a search such as EXISTS.
    Limit,
}

/// The way of a query's rows to the node that reads them all, or that stops.
pub struct Consumers {
    pub stop: Stop,
    /// The query, and the levels that get its rows.
    pub levels: Vec<Ref<Query>>,
}

impl Baseline {
    pub(super) fn stop_of_root(&self, root: Ref<Query>) -> Stop {
        match self.reader {
            _ if self.finishes_first => Stop::Never,
            _ if !root.limitCount.is_null() => Stop::Limit,
            Reader::Cursor => Stop::Limit,
            Reader::Unknown => Stop::Reader,
            Reader::Complete => Stop::Never,
        }
    }

    /// Whether the rows that come first decide if a subquery fails.
    pub(super) fn errors_depend_on_order(&self, root: Ref<Query>) -> bool {
        self.stop_of_root(root) != Stop::Never
            && root.outputs().any(|output| output.value().has_sublinks() && !cannot_fail(output.value()))
    }
}

/// Whether an output of a statement can be computed after its ORDER BY and LIMIT. PostgreSQL computes the rows that OFFSET skips.
fn can_postpone(root: Ref<Query>, output: Ref<TargetEntry>) -> bool {
    let is_plain = !(root.is_grouped() || root.hasWindowFuncs || root.hasTargetSRFs || root.hasModifyingCTE)
        && root.distinctClause.is_null()
        && root.setOperations.is_null()
        && root.limitOffset.is_null()
        && root.rowMarks.is_null();
    root.is_select() && is_plain && !output.resjunk && output.ressortgroupref == 0
}

/// Whether PostgreSQL may compute all aggregates of a query from the first rows of indexes.
fn may_read_index_ends(query: Ref<Query>) -> bool {
    let is_other = |node: NodeRef| {
        node.as_aggref().is_some_and(|call| {
            !matches!(&name_of(call.aggfnoid)[..], b"min" | b"max" | b"bool_and" | b"bool_or" | b"every")
        })
    };
    let has_one_source = field!(query.jointree)
        .is_some_and(|tree| nodes!(tree.fromlist).only().is_some_and(|item| item.as_table_ref().is_some()));
    has_one_source
        && !child!(query.targetList).is_some_and(|outputs| outputs.contains_in_level(&mut |node| is_other(node)))
}

/// The subquery expression of `parent` that has this query.
fn link_to(parent: Ref<Query>, query: Ref<Query>) -> Option<Ref<SubLink>> {
    let mut found = None;
    parent.node().any_child(&mut |clause| {
        clause.contains_in_level(&mut |node| {
            found = node.as_sublink().filter(|link| link.query() == Some(query));
            found.is_some()
        })
    });
    found
}

impl Statement {
    pub fn consumers(&self, query: Ref<Query>) -> Consumers {
        let mut consumers = Consumers { stop: Stop::Never, levels: vec![query] };
        let mut visited = 0;
        while let Some(&level) = consumers.levels.get(visited) {
            visited += 1;
            let (stop, readers) = self.next_consumers(level);
            consumers.stop = consumers.stop.max(stop);
            for reader in readers {
                if !consumers.levels.contains(&reader) {
                    consumers.levels.push(reader);
                }
            }
        }
        consumers
    }

    fn next_consumers(&self, query: Ref<Query>) -> (Stop, Vec<Ref<Query>>) {
        if self.joined.contains(&query) || (query == self.root && self.baseline.finishes_first) {
            return (Stop::Never, Vec::new());
        }
        if is_total(query) {
            return (if may_read_index_ends(query) { Stop::Limit } else { Stop::Never }, Vec::new());
        }
        let Some(parent) = self.nesting.ancestor(query, 1) else {
            return (self.baseline.stop_of_root(query), Vec::new());
        };
        // A filter such as `row_number <= 10` ends a window.
        let may_end_window = query.hasWindowFuncs && parent.where_clause().is_some();
        let own = if query.limitCount.is_null() && !may_end_window { Stop::Never } else { Stop::Limit };
        if let Some(cte) = items!(parent.cteList, CommonTableExpr).find(|cte| body(*cte) == Some(query)) {
            let mut readers = parent.levels();
            readers.retain(|reader| reader.entries().any(|entry| self.nesting.cte(*reader, entry) == Some(cte)));
            return (own, readers);
        }
        let Some(link) = link_to(parent, query) else { return (own, vec![parent]) };
        let is_conjunct =
            || child!(parent.jointree).is_some_and(|it| conditions(it).iter().any(|it| it.is(link.node())));
        match link.kind() {
            SubLinkKind::Scalar | SubLinkKind::Array => (own, Vec::new()),
            SubLinkKind::Any if is_conjunct() && becomes_join(link.node()) => (own, vec![parent]),
            _ => (Stop::Limit, vec![parent]),
        }
    }

    /// Whether no error can come from evaluating the first of these levels for more rows than are fetched.
    pub fn can_read_ahead(&self, consumers: &Consumers) -> bool {
        let Some((&own, readers)) = consumers.levels.split_first().filter(|_| consumers.stop != Stop::Never) else {
            return true;
        };
        let mut expressions = self.early_expressions(own);
        let mut sources = Vec::from_iter(own.entries());
        // Without a requested order, any plan may evaluate first what does not depend on a subquery.
        if consumers.stop == Stop::Reader && consumers.levels.iter().all(|level| level.sortClause.is_null()) {
            let has_laterals = own.entries().any(|entry| entry.lateral);
            let may_be_lateral =
                |index| own.entry(index).is_some_and(|entry| entry.lateral || (has_laterals && entry.is_join()));
            expressions.retain(|expression| {
                expression.has_sublinks() || columns_of_level(*expression, 0).iter().any(|it| may_be_lateral(it.varno))
            });
            sources.retain(|entry| entry.lateral);
        }
        expressions.extend(sources.into_iter().filter_map(|entry| child!(entry.subquery)));
        expressions.extend(readers.iter().flat_map(|reader| self.early_expressions(*reader)));
        expressions.into_iter().all(cannot_fail)
    }

    /// What a level may evaluate for rows that are not fetched.
    fn early_expressions(&self, level: Ref<Query>) -> Vec<NodeRef> {
        let mut expressions = child!(level.jointree).map_or_else(Vec::new, all_conditions);
        expressions.extend(child!(level.havingQual));
        expressions.extend(level.entries().filter_map(compat::group_expressions).map(Ref::node));
        let outputs = items!(level.targetList, TargetEntry);
        let early = outputs.filter(|output| level != self.root || !can_postpone(level, *output));
        expressions.extend(early.map(Ref::value));
        expressions
    }

    /// Moves the statement's FROM, ORDER BY and LIMIT into a subquery, if outputs that can fail would be computed before them.
    pub fn postpone_outputs(&self) {
        let root = self.root;
        let is_late = |output: Ref<TargetEntry>| can_postpone(root, output) && !cannot_fail(output.value());
        if self.baseline.stop_of_root(root) == Stop::Never
            || (root.sortClause.is_null() && root.limitCount.is_null())
            || !root.outputs().any(is_late)
        {
            return;
        }
        let inner = copy_with!(root, cteList = Nil, targetList = Nil, hasRecursive = false).copy();
        let mut outputs = Vec::new();
        for output in items!(root.targetList, TargetEntry) {
            let value = if can_postpone(root, output) {
                lift(output.value(), 0, inner)
            } else {
                let key = add_output(inner, output.value().copy());
                set!(key, ressortgroupref = output.ressortgroupref);
                output.value().as_column(1, key.resno)
            };
            if !output.resjunk {
                outputs.push(copy_with!(output, expr = value, ressortgroupref = 0_u32));
            }
        }
        move_down(inner, 1);
        root.remove_tables_and_groups();
        set!(root, sortClause = Nil, limitCount = Nil, targetList = NodeList::of(outputs));
        set!(root, jointree = from([table_ref(1)], []));
        add_source(root, inner, c"fetched");
    }
}

/// A copy of an expression that reads its columns from outputs of `inner`. `depth` counts the queries that have been entered.
fn lift(node: NodeRef, depth: u32, inner: Ref<Query>) -> NodeRef {
    let Some(column) = node.as_var().filter(|column| column.varlevelsup == depth) else {
        let depth = depth + u32::from(node.as_query().is_some());
        return node.map_children(&mut |child| lift(child, depth, inner));
    };
    let value = copy_with!(column, varlevelsup = 0_u32).node().copy();
    let known = inner.outputs().find(|output| output.value().equals(value));
    let lifted = value.as_column(1, known.unwrap_or_else(|| add_output(inner, value)).resno);
    lifted.shift_levels(depth.cast_signed(), 0);
    lifted
}
