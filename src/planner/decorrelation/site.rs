//! Describes the position of a subquery: which rows it runs for, and what happens to its result.

use super::level::{Level, Statement};
use super::safety::{cannot_fail, cannot_fail_except};
use super::sublinks::is_planned_per_row;
use super::trees::{all_conditions, is_total, limits};
use super::worst_case::Bounds;
use crate::pg::catalog::BuiltinType::Bool;
use crate::pg::memory::stack;
use crate::pg::node::construct::is_null;
use crate::pg::node::{NodeRef, Ref, View, child, children, field, items, make};
use crate::pg::pg_sys::BoolTestType::{IS_NOT_TRUE, IS_TRUE};
use crate::pg::pg_sys::Query;
use crate::planner::early_stop::Reader;
use crate::planner::nesting::body;

/// Recognizes a subquery, or a column that has its value.
pub type Target<'a> = &'a dyn Fn(NodeRef) -> bool;

/// The conditions that can receive a subquery's result.
///
/// The planner may evaluate them before a join: for keys that no outer row has, or for outer rows that the domain omits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tests {
    None,
    Infallible,
    Fallible,
}

impl Tests {
    pub fn of(conditions: &[NodeRef], target: Target) -> Self {
        let kind = |condition: &NodeRef| {
            if cannot_fail_except(*condition, target) { Self::Infallible } else { Self::Fallible }
        };
        conditions.iter().map(kind).max().unwrap_or(Self::None)
    }

    /// If the result first passes through an expression.
    pub fn after(self, can_fail: bool) -> Self {
        if can_fail && self != Self::None { Self::Fallible } else { self }
    }
}

#[derive(Clone)]
pub struct Site {
    /// The items of FROM that have the outer columns.
    pub items: Vec<NodeRef>,
    /// Conditions on those items. The result is irrelevant for rows that fail them.
    pub filters: Vec<NodeRef>,
    /// Conditions of the expression around the subquery, such as those of a CASE, under which it is evaluated.
    pub branch: Vec<NodeRef>,
    pub tests: Tests,
    /// Whether PostgreSQL runs the subquery for every row that passes the filters and takes the branch.
    pub is_exhaustive: bool,
    /// Whether it stands for a search, which can end before its last row even if it now aggregates.
    pub may_stop_early: bool,
    pub bounds: Bounds,
}

fn is_not_true(condition: NodeRef) -> NodeRef {
    make!(BooleanTest, arg = condition, booltesttype = IS_NOT_TRUE, location = -1).node()
}

/// The conditions under which an expression evaluates a part of it; `None` if they are unknown, or it has no such part.
pub fn branch_to(node: NodeRef, target: Target) -> Option<Vec<NodeRef>> {
    stack::check_depth();
    if target(node) {
        return Some(Vec::new());
    }
    let within = |part: NodeRef, conditions: &[NodeRef]| Some([conditions, &branch_to(part, target)?].concat());
    match node.view() {
        View::CoalesceExpr(choice) => {
            let parts = children!(choice.args);
            let nulls: Vec<_> = parts.iter().copied().map(is_null).collect();
            parts.iter().enumerate().find_map(|(at, part)| within(*part, &nulls[..at]))
        }
        View::CaseExpr(case) if case.arg.is_null() => {
            let mut skipped = Vec::new();
            for when in items!(case.args, CaseWhen) {
                let (test, result) = (child!(when.expr)?, child!(when.result)?);
                if let Some(found) =
                    within(test, &skipped).or_else(|| within(result, &[&skipped[..], &[test]].concat()))
                {
                    return Some(found);
                }
                skipped.push(is_not_true(test));
            }
            within(child!(case.defresult)?, &skipped)
        }
        // The result must not depend on the part for other rows, so it has to be the last operand.
        View::BoolExpr(logic) if logic.is_or() => {
            let mut parts = children!(logic.args);
            let last = parts.pop()?;
            within(last, &Vec::from_iter(parts.into_iter().map(is_not_true)))
        }
        View::BoolExpr(logic) if logic.is_and() => None,
        View::BooleanTest(test) if test.booltesttype == IS_TRUE => {
            let mut parts = child!(test.arg)?.conjuncts();
            let last = parts.pop()?;
            // AND continues after NULL.
            within(last, &parts).filter(|_| parts.iter().all(|part| matches!(part.view(), View::BooleanTest(_))))
        }
        View::Aggref(call) if call.agglevelsup == 0 => {
            let filter = child!(call.aggfilter);
            filter.and_then(|it| branch_to(it, target)).or_else(|| within(child!(call.args)?, filter.as_slice()))
        }
        View::OpExpr(_)
        | View::DistinctExpr(_)
        | View::NullIfExpr(_)
        | View::FuncExpr(_)
        | View::RelabelType(_)
        | View::CoerceViaIO(_)
        | View::BoolExpr(_)
        | View::NullTest(_)
        | View::BooleanTest(_)
        | View::TargetEntry(_)
        | View::List(_) => {
            let mut found = None;
            node.for_each_child(|child| found = found.take().or_else(|| branch_to(child, target)));
            // In WHERE, the planner turns a negated OR into conjuncts, which end at NULL.
            let compares_truth =
                node.as_op().and_then(Ref::operands).is_some_and(|[left, _]| Bool.is(left.result_type()));
            found.filter(|conditions: &Vec<_>| {
                conditions.is_empty() || !(compares_truth || node.as_bool_expr().is_some())
            })
        }
        _ => None,
    }
}

fn is_unconditional(node: NodeRef, target: Target) -> bool {
    branch_to(node, target).is_some_and(|conditions| conditions.is_empty())
}

fn has_aggregate(node: NodeRef) -> bool {
    node.contains_in_level(&mut |part| part.as_aggref().is_some())
}

/// Whether the first row of a query needs all of its input, because no index can provide its order.
fn reads_all_first(query: Ref<Query>) -> bool {
    let first_key = items!(query.sortClause, SortGroupClause).next().and_then(|clause| query.target_of(clause));
    is_total(query) || first_key.is_some_and(|key| has_aggregate(key.value()) || is_planned_per_row(key.value()))
}

impl Statement {
    /// Whether every row of a query's FROM and WHERE is read, and with a target, passed to that part of its outputs.
    pub fn is_consumed(&self, query: Ref<Query>, target: Option<Target>) -> bool {
        self.is_consumed_if(query, target, self.baseline.reader == Reader::Complete)
    }

    /// The same, given whether the statement's reader fetches all rows.
    pub fn is_consumed_if(&self, query: Ref<Query>, target: Option<Target>, fetches_all: bool) -> bool {
        stack::check_depth();
        let mut outputs = items!(query.targetList, TargetEntry);
        let output = target.and_then(|target| outputs.find(|output| is_unconditional(output.node(), target)));
        // A condition of HAVING without aggregates is moved to WHERE.
        let is_filtered = child!(query.havingQual).is_some_and(|it| !it.conjuncts().into_iter().all(has_aggregate));
        // Other outputs may be computed after the sort, for only the rows that are fetched.
        let is_before_sort = reads_all_first(query) && output.is_none_or(|it| query.hasAggs || it.ressortgroupref != 0);
        let stops_early = query.has_limit() && !(is_before_sort && limits(query).is_some_and(|(_, count)| count > 0));
        let is_finished = query == self.root && self.baseline.finishes_first;
        if output.is_some() != target.is_some() || is_filtered || (stops_early && !is_finished) {
            return false;
        }
        if is_finished || self.exact.contains(&query) {
            return true;
        }
        if query == self.root {
            return fetches_all || is_before_sort;
        }
        let mut readers = self.root.levels().into_iter().filter(|reader| *reader != query);
        let Some((reader, index)) = readers.find_map(|reader| Some((reader, self.sole_source(reader, query)?))) else {
            return false;
        };
        let Some(output) = output.filter(|output| !output.resjunk) else {
            return self.is_consumed_if(reader, None, fetches_all);
        };
        let is_column = |node: NodeRef| {
            node.as_var().is_some_and(|it| it.varlevelsup == 0 && it.varno == index && it.varattno == output.resno)
        };
        self.is_consumed_if(reader, Some(&is_column), fetches_all)
    }

    /// The index of a subquery or CTE that is all of a query's FROM and WHERE.
    fn sole_source(&self, query: Ref<Query>, source: Ref<Query>) -> Option<i32> {
        let tree = field!(query.jointree).filter(|tree| tree.quals.is_null())?;
        let [only] = children!(tree.fromlist)[..] else { return None };
        let index = only.as_table_ref()?.rtindex;
        let entry = query.entry(index).filter(|entry| !entry.self_reference)?;
        (self.nesting.source(query, entry) == Some(source)).then_some(index)
    }

    /// The queries whose conditions the planner could combine with a query's outputs.
    fn readers(&self, mut query: Ref<Query>) -> Vec<Ref<Query>> {
        let mut found = Vec::new();
        while let Some(parent) = self.nesting.ancestor(query, 1) {
            if items!(parent.cteList, CommonTableExpr).any(|cte| body(cte) == Some(query)) {
                let own = query.levels();
                found.extend(self.root.levels().into_iter().filter(|level| !own.contains(level)));
                break;
            }
            found.push(parent);
            if is_total(parent) {
                break;
            }
            query = parent;
        }
        found
    }
}

impl Level<'_> {
    /// The conditions of other levels that can receive a part of this level's outputs.
    pub fn tests_of_outputs(&self, target: Target) -> Tests {
        let query = self.query;
        let mut users = children!(query.targetList).into_iter().filter(|it| it.contains(&mut |part| target(part)));
        let mut can_fail = users.any(|output| !cannot_fail_except(output, target));
        let mut tests = Tests::None;
        for reader in self.statement.readers(query) {
            let mut conditions = child!(reader.jointree).map_or_else(Vec::new, all_conditions);
            conditions.extend(child!(reader.havingQual));
            tests = tests.max(Tests::of(&conditions, &|_| false));
            can_fail |= reader != self.statement.root && !child!(reader.targetList).is_none_or(cannot_fail);
        }
        tests.after(can_fail)
    }
}
