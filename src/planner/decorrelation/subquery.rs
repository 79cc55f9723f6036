//! Recognizes subqueries that can be decorrelated.

use super::may_prefer_scans;
use super::safety::{cannot_fail, cannot_fail_in_groups};
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::node::{EntryKind, NodeRef, Ref, SubLinkKind, View, c_string, child, field, nodes, set};
use crate::pg::pg_sys::{Aggref, FromExpr, OpExpr, Query, SubLink, TargetEntry};

/// A condition `key = value`, where `key` belongs to the subquery and `value` to the outer query.
pub struct Correlation {
    pub clause: Ref<OpExpr>,
    pub key: NodeRef,
    pub value: NodeRef,
}

impl Correlation {
    /// Recognizes a condition of the subquery whose operator is also the one that GROUP BY would use.
    pub fn of(condition: NodeRef) -> Option<Self> {
        let clause = condition.as_op()?;
        let [left, right] = clause.operands()?;
        let is_of_level =
            |node: NodeRef, level| node.has_columns_of_level(level) && !node.has_columns_of_level(1 - level);
        let (key, value) = [(left, right), (right, left)]
            .into_iter()
            .find(|&(key, value)| is_of_level(key, 0) && is_of_level(value, 1))?;
        let key_type = key.result_type();
        let is_equality = is_default_equality(clause.opno, key_type)
            && equal_by_bytes(clause.inputcollid, key_type)
            && equal_by_bytes(key.collation(), key_type);
        (is_equality && cannot_fail(key) && cannot_fail(value)).then_some(Self { clause, key, value })
    }

    /// The condition with other operands of the same types.
    pub fn with_operands(&self, key: NodeRef, value: NodeRef) -> NodeRef {
        let clause = self.clause.shallow_copy();
        let is_key_first = clause.operands().is_some_and(|[left, _]| left.is(self.key));
        set!(clause, args = if is_key_first { [key, value] } else { [value, key] });
        clause.node()
    }

    /// A copy of `value` for use in the outer query.
    pub fn outer_value(&self) -> NodeRef {
        let value = self.value.copy();
        value.shift_levels(-1, 1);
        value
    }

    /// The condition in the outer query, where the subquery is entry `index` and has the key at `position`, counted from 0.
    pub fn join_clause(&self, index: i32, position: usize) -> NodeRef {
        self.with_operands(self.key.as_column(index, position as i16 + 1), self.outer_value())
    }
}

/// A correlated aggregate subquery.
pub struct Correlated {
    pub link: Ref<SubLink>,
    pub query: Ref<Query>,
    pub tree: Ref<FromExpr>,
    pub correlations: Vec<Correlation>,
    /// Its other conditions.
    pub conditions: Vec<NodeRef>,
    /// Its only output.
    pub value: NodeRef,
    /// The distinct aggregates in that output.
    pub calls: Vec<Ref<Aggref>>,
}

impl Correlated {
    /// Recognizes an unplanned subquery that can be computed for all keys at once with the same result.
    pub fn examine(link: Ref<SubLink>) -> Option<Self> {
        let query = link.query()?;
        if link.kind() != SubLinkKind::Scalar || !is_plain(query) || !reads_tables(query) {
            return None;
        }
        let tree = field!(query.jointree)?;
        let (value, mut calls) = (nodes!(query.targetList).only()?.cast::<TargetEntry>()?.value(), Vec::new());
        if !collect_aggregates(value, &mut calls) || !calls.iter().all(|call| cannot_fail_in_groups(*call)) {
            return None;
        }
        let (mut correlations, mut conditions) = (Vec::new(), Vec::new());
        for condition in child!(tree.quals)?.implicit_and().iter() {
            match Correlation::of(condition) {
                Some(found) => correlations.push(found),
                None => conditions.push(condition),
            }
        }
        let is_local = |node: NodeRef| cannot_fail(node) && !node.has_columns_of_level(1);
        let is_separable = conditions.iter().copied().chain(nodes!(tree.fromlist).iter()).all(is_local)
            && calls.iter().all(|call| !call.node().has_columns_of_level(1));
        (is_separable && !correlations.is_empty()).then_some(Self {
            link,
            query,
            tree,
            correlations,
            conditions,
            value,
            calls,
        })
    }

    /// Whether it is part of an expression of the outer query.
    pub fn occurs_in(&self, expression: NodeRef) -> bool {
        expression.contains_in_level(&mut |node| node.is(self.link.node()))
    }
}

/// Whether a query has aggregates, and no clause other than FROM and WHERE.
fn is_plain(query: Ref<Query>) -> bool {
    let lists = [
        query.groupClause,
        query.groupingSets,
        query.windowClause,
        query.distinctClause,
        query.sortClause,
        query.cteList,
        query.rowMarks,
    ];
    let clauses = [query.havingQual, query.limitOffset, query.limitCount, query.setOperations];
    query.hasAggs
        && !(query.hasWindowFuncs || query.hasTargetSRFs || query.hasSubLinks)
        && lists.iter().all(|list| list.is_null())
        && clauses.iter().all(|clause| clause.is_null())
}

/// Whether a query reads only tables and CTEs. If there are tables, one must be worth scanning.
fn reads_tables(query: Ref<Query>) -> bool {
    let is_plain = query.entries().all(|entry| match entry.kind() {
        EntryKind::Relation => entry.tablesample.is_null(),
        EntryKind::Cte => !entry.self_reference,
        EntryKind::Join => true,
        _ => false,
    });
    let mut tables = query.entries().filter_map(|entry| entry.relation()).peekable();
    is_plain && (tables.peek().is_none() || tables.any(may_prefer_scans))
}

/// Whether a query itself reads every CTE that its subquery does, so that decorrelation computes no additional rows of them.
pub fn shares_ctes(query: Ref<Query>, subquery: Ref<Query>) -> bool {
    let ctes = |query: Ref<Query>| query.entries().filter(|entry| entry.is_cte());
    ctes(subquery).all(|inner| {
        ctes(query).any(|outer| {
            outer.ctelevelsup + 1 == inner.ctelevelsup && c_string!(outer.ctename) == c_string!(inner.ctename)
        })
    })
}

/// Returns false if an output depends on rows other than through its aggregates.
fn collect_aggregates(node: NodeRef, calls: &mut Vec<Ref<Aggref>>) -> bool {
    match node.view() {
        View::Aggref(call) => {
            if !calls.iter().any(|other| other.node().equals(node)) {
                calls.push(call);
            }
            true
        }
        View::Var(_) | View::SubLink(_) | View::GroupingFunc(_) => false,
        _ => !node.any_operand(&mut |operand| !collect_aggregates(operand, calls)),
    }
}
