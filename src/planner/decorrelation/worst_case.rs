//! Allows only the forms of a subquery whose worst case is bounded by what PostgreSQL's plan does at least.
//!
//! A subplan that scans its tables costs as much in one call as a join by equalities does in all. A join without them compares all
//! pairs, and a lateral subquery runs for all rows, so both need the calls to be certain. A lookup may cost almost nothing: it is
//! replaced only if its calls are certain, and never by pairs.

use super::domain::is_stored;
use super::keys::is_correlated;
use super::level::{Level, Statement};
use super::read_ahead::{Consumers, Stop};
use super::sublinks::is_planned_per_row;
use super::trees::{all_conditions, columns_of_level, outer_columns, own_columns};
use crate::execution::toast_cost::column_toast_cost;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::node::{NodeRef, Ref, View, child, children, field};
use crate::pg::pg_sys::Query;

/// What a join with the subquery's domain requires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pairing {
    Nothing,
    /// An equality, or else only the keys that PostgreSQL runs the subquery for.
    EqualityOrExactDomain,
    Equality,
    /// No such join is allowed.
    Forbidden,
}

#[derive(Clone, Copy)]
pub struct Bounds {
    /// Whether the subquery runs for as many of the fetched rows as the planner expects.
    pub has_certain_calls: bool,
    pub pairing: Pairing,
}

/// What decides for how many rows a level runs its subqueries.
pub struct Demand {
    stop: Stop,
    /// The conditions whose selectivity is a guess.
    guessed: Vec<NodeRef>,
}

/// How an expression or FROM uses a subquery.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    /// The conjunct of WHERE that has it.
    pub condition: Option<NodeRef>,
    pub is_skippable: bool,
    /// Whether its first row can be enough.
    pub is_search: bool,
}

fn conditions_of(query: Ref<Query>) -> Vec<NodeRef> {
    child!(query.jointree).map_or_else(Vec::new, all_conditions)
}

impl Statement {
    /// Whether PostgreSQL's plan of a subquery follows an index.
    pub fn is_lookup(&self, subquery: Ref<Query>) -> bool {
        let lookups = &self.baseline.lookups;
        if lookups.is_empty() || outer_columns(subquery).is_empty() {
            return false;
        }
        let mut pending = vec![subquery];
        while let Some(level) = pending.pop() {
            for (entry, index) in level.entries().zip(1..) {
                let is_used = |number| own_columns(level).iter().any(|it| it.varno == index && it.varattno == number);
                if lookups.read(entry, is_used) {
                    return true;
                }
                if !self.nesting.cte(level, entry).is_some_and(is_stored) {
                    pending.extend(self.nesting.source(level, entry));
                }
            }
        }
        false
    }

    /// Whether the planner estimates a condition from statistics.
    fn has_statistics(&self, condition: NodeRef) -> bool {
        let is_column = |node: NodeRef| node.has_columns() && node.without_relabeling().as_var().is_some();
        let is_unbound =
            |node: NodeRef| self.baseline.is_generic && node.contains(&mut |part| part.as_param().is_some());
        match condition.view() {
            _ if is_planned_per_row(condition) => false,
            View::Var(_) | View::Const(_) | View::SubLink(_) => true,
            View::BoolExpr(logic) => {
                let mut operands = children!(logic.args).into_iter();
                operands.all(|operand| operand.as_sublink().is_some() || self.has_statistics(operand))
            }
            View::NullTest(test) => child!(test.arg).is_some_and(is_column),
            View::BooleanTest(test) => child!(test.arg).is_some_and(|operand| self.has_statistics(operand)),
            View::ScalarArrayOpExpr(test) => children!(test.args).first().copied().is_some_and(is_column),
            View::OpExpr(clause) => clause.operands().is_some_and(|[left, right]| {
                let is_equality = is_default_equality(clause.opno, left.result_type());
                let is_estimated = |column: NodeRef, value: NodeRef| {
                    let is_known = !value.has_columns() && !value.has_sublinks() && !is_unbound(value);
                    is_column(column) && (is_known || is_equality)
                };
                is_estimated(left, right) || is_estimated(right, left)
            }),
            _ => false,
        }
    }

    /// What it costs to fetch all out-of-line values of the columns that the joined subqueries use.
    pub fn toast_cost(&self) -> f64 {
        let mut columns = Vec::new();
        for level in self.joined.iter().flat_map(|query| query.levels()) {
            let clauses = [child!(level.targetList), child!(level.jointree), child!(level.havingQual)];
            for column in clauses.into_iter().flatten().flat_map(|clause| columns_of_level(clause, 0)) {
                let table = level.entry(column.varno).and_then(|entry| entry.relation());
                let key = table.map(|table| (table, column.varattno, column.vartype));
                columns.extend(key.filter(|key| !columns.contains(key)));
            }
        }
        columns.into_iter().map(|(table, number, type_oid)| column_toast_cost(table, number, type_oid)).sum()
    }
}

impl Level<'_> {
    /// `None` if the level must keep all of its subqueries.
    pub fn demand(&self) -> Option<Demand> {
        let statement = &*self.statement;
        let consumers = statement.consumers(self.query);
        if !statement.can_read_ahead(&consumers) {
            return None;
        }
        let Consumers { stop, mut levels } = consumers;
        let mut sources = vec![self.query];
        while let Some(query) = sources.pop() {
            for source in query.entries().filter(|entry| !entry.lateral).filter_map(|entry| field!(entry.subquery)) {
                if !statement.joined.contains(&source) {
                    sources.push(source);
                    levels.push(source);
                }
            }
        }
        let mut guessed: Vec<_> = levels.into_iter().flat_map(conditions_of).collect();
        guessed.retain(|condition| !statement.has_statistics(*condition));
        Some(Demand { stop, guessed })
    }

    /// `None` if no form of a subquery of this level is bounded.
    pub fn bounds(&self, demand: &Demand, subquery: Ref<Query>, usage: Usage) -> Option<Bounds> {
        // PostgreSQL computes it once, and in full.
        if outer_columns(subquery).is_empty() {
            return Some(Bounds { has_certain_calls: true, pairing: Pairing::Nothing });
        }
        let is_own = |condition: &NodeRef| usage.condition.is_some_and(|own| own.is(*condition));
        let has_certain_calls = demand.stop != Stop::Limit && !usage.is_skippable && demand.guessed.iter().all(is_own);
        if self.statement.is_lookup(subquery) {
            let is_bounded = has_certain_calls && demand.stop == Stop::Never;
            return is_bounded.then_some(Bounds { has_certain_calls, pairing: Pairing::Forbidden });
        }
        // A guess can make a search look long, and its pairs few.
        let is_search = usage.is_search || subquery.has_limit();
        let is_guess = |condition: NodeRef| !is_correlated(condition) && !self.statement.has_statistics(condition);
        let pairing = if is_search && conditions_of(subquery).into_iter().any(is_guess) {
            Pairing::Equality
        } else if has_certain_calls {
            Pairing::Nothing
        } else {
            Pairing::EqualityOrExactDomain
        };
        Some(Bounds { has_certain_calls, pairing })
    }
}
