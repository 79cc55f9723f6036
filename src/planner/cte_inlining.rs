//! Cost-based inlining of common table expressions that are referenced more than once.
//!
//! PostgreSQL materializes them as rows, which rules out batches, predicate pushdown, runtime filters and parallel scans.
//! Evaluating one per reference is equivalent if it is deterministic, and if no expression that can fail moves ahead of its filters.
//! Where one might, `OFFSET 0` fences the inlined subquery: it still passes on batches and runs in parallel.

use super::column_pruning;
use super::nesting::{Cte, Nesting, body, has_joins};
use super::row_order::RowOrder;
use crate::pg::catalog::{self, RelKind, Volatility, label, unsharded};
use crate::pg::memory::stack;
use crate::pg::node::infallible::{can_fail, is_exact, is_infallible};
use crate::pg::node::{JoinKind, NodeRef, Ref, SubLinkKind, bigint, child, field, items, set};
use crate::pg::pg_sys::{CTEMaterialize, Query, RangeTblEntry, Var};

const MAX_REFERENCES: i32 = 16;
/// The range table entries of all copies of a CTE. Chains would otherwise grow exponentially.
const MAX_ENTRIES: usize = 256;
/// Bounds the analysis, which follows each column to its source.
const MAX_STEPS: usize = 50_000;

fn ctes(statement: Ref<Query>) -> Vec<Cte> {
    statement.levels().into_iter().flat_map(|level| items!(level.cteList, CommonTableExpr)).collect()
}

/// Whether PostgreSQL computes a CTE once for all its references.
pub fn is_materialized(cte: Cte) -> bool {
    match cte.ctematerialized {
        CTEMaterialize::CTEMaterializeDefault => cte.cterefcount > 1,
        choice => choice == CTEMaterialize::CTEMaterializeAlways,
    }
}

/// Copies of a statement without unused CTE columns, and with none, the plain scans, or all of the eligible CTEs inlined.
pub fn alternatives(statement: Ref<Query>) -> Vec<Ref<Query>> {
    if !ctes(statement).into_iter().any(is_materialized) {
        return Vec::new();
    }
    let pruned = statement.copy();
    let nesting = Nesting::of(pruned);
    let mut found = Vec::from_iter(column_pruning::prune(pruned, &nesting).then_some(pruned));
    // Each copy would get a plan of its own, and with it another order.
    let order = RowOrder::of(pruned);
    let is_unordered = |cte: Cte| body(cte).is_some_and(|body| !order.keeps_output(body));
    let all: Vec<_> =
        ctes(pruned).into_iter().filter(|cte| is_candidate(*cte, &nesting) && is_unordered(*cte)).collect();
    let select = |test: fn(Ref<Query>) -> bool| -> Vec<Cte> {
        all.iter().copied().filter(|cte| !levels_of(*cte, &nesting).into_iter().any(test)).collect()
    };
    // A predicate that is pushed into grouping sets can be mistaken for one of their keys.
    let mut analysis = Analysis {
        candidates: select(|level| !level.groupingSets.is_null()),
        unfiltered: select(removes_rows),
        nesting: &nesting,
        steps: 0,
    };
    analysis.check_outputs(pruned);
    analysis.check_level(&[pruned], false);
    let mut choices =
        vec![select(|level| level.is_grouped() || !level.distinctClause.is_null() || has_joins(level)), all];
    choices.dedup();
    for inlined in choices.iter().filter(|inlined| !inlined.is_empty()) {
        let copy = pruned.copy();
        for (original, cte) in
            ctes(pruned).into_iter().zip(ctes(copy)).filter(|(original, _)| inlined.contains(original))
        {
            set!(cte, ctematerialized = CTEMaterialize::CTEMaterializeNever);
            if let Some(body) = body(cte).filter(|_| !analysis.candidates.contains(&original)) {
                // A candidate has no LIMIT or OFFSET of its own.
                set!(body, limitOffset = bigint(0));
            }
        }
        found.push(copy);
    }
    found
}

fn levels_of(cte: Cte, nesting: &Nesting) -> Vec<Ref<Query>> {
    body(cte).map_or_else(Vec::new, |body| nesting.closure(body, |_| true))
}

fn removes_rows(query: Ref<Query>) -> bool {
    has_joins(query)
        || query.hasTargetSRFs
        || !query.havingQual.is_null()
        || !query.setOperations.is_null()
        || field!(query.jointree).is_some_and(|tree| !tree.quals.is_null())
        || query.entries().any(|entry| !entry.securityQuals.is_null())
}

/// What remains of a budget of range table entries after inlining all CTEs into a query.
fn entries_left(query: Ref<Query>, nesting: &Nesting, mut budget: usize) -> Option<usize> {
    for level in query.levels() {
        for entry in level.entries() {
            budget = budget.checked_sub(1)?;
            if let Some(source) = nesting.cte(level, entry).and_then(body) {
                budget = entries_left(source, nesting, budget)?;
            }
        }
    }
    Some(budget)
}

fn subquery(entry: Ref<RangeTblEntry>) -> Option<Ref<Query>> {
    child!(entry.subquery)?.cast()
}

/// The CTE that an entry of the innermost level reads, if any, and the levels around the entry's query.
fn referenced_cte(entry: Ref<RangeTblEntry>, levels: &[Ref<Query>]) -> (Option<Cte>, &[Ref<Query>]) {
    if !entry.is_cte() {
        return (None, levels);
    }
    let levels = &levels[..levels.len().saturating_sub(entry.ctelevelsup as usize)];
    (levels.last().and_then(|owner| owner.cte_for(entry)), levels)
}

fn is_candidate(cte: Cte, nesting: &Nesting) -> bool {
    let is_default = cte.ctematerialized == CTEMaterialize::CTEMaterializeDefault;
    let Some(body) = body(cte).filter(|_| is_default && (2..=MAX_REFERENCES).contains(&cte.cterefcount)) else {
        return false;
    };
    entries_left(body, nesting, MAX_ENTRIES / cte.cterefcount as usize).is_some()
        && levels_of(cte, nesting)
            .iter()
            .all(|level| !level.node().is_volatile() && !level.node().contains(&mut |node| !is_deterministic(node)))
}

/// Whether a node's result is independent of row order, and comes from this server's snapshot.
fn is_deterministic(node: NodeRef) -> bool {
    if let Some(query) = node.as_query() {
        let is_stable = |entry: Ref<RangeTblEntry>| {
            let is_remote =
                || label::get(entry.relid, 0, label::DISTRIBUTED).is_some() || unsharded::is_remote(entry.relid);
            !(entry.is_relation() && is_remote())
                && entry.tablesample.is_null()
                && entry.relation_kind() != RelKind::FOREIGN_TABLE
        };
        return !(query.has_limit() || query.hasDistinctOn || query.hasWindowFuncs)
            && query.is_select()
            && query.entries().all(is_stable);
    }
    if let Some(call) = node.as_aggref() {
        return is_exact(call);
    }
    let collects_rows = node.as_sublink().is_some_and(|link| link.kind() == SubLinkKind::Array);
    let is_immutable = |function| Volatility::of(function) == Volatility::Immutable;
    !collects_rows
        && node.functions().into_iter().all(|function| !catalog::is_user_defined(function) || is_immutable(function))
}

/// Whether a query is planned separately, so that only single-relation predicates are pushed into it.
fn stays_separate(query: Ref<Query>) -> bool {
    let mut branches = query.entries().filter_map(subquery);
    query.is_grouped() || (!query.setOperations.is_null() && branches.all(|branch| branch.is_grouped()))
}

/// Whether inlining merges joins of this query into the outer query's.
fn exposes_joins(query: Ref<Query>, nesting: &Nesting) -> bool {
    stack::check_depth();
    let mut sources = query.entries().filter_map(|entry| nesting.source(query, entry));
    !query.is_grouped() && (has_joins(query) || sources.any(|source| exposes_joins(source, nesting)))
}

/// The planner can evaluate sort keys, grouping keys and the nullable outputs of outer joins below other joins.
fn evaluates_outputs_early(query: Ref<Query>) -> bool {
    let is_outer_join = |entry: Ref<RangeTblEntry>| entry.is_join() && entry.join_kind() != JoinKind::Inner;
    query.entries().any(is_outer_join)
        || items!(query.targetList, TargetEntry)
            .any(|entry| entry.ressortgroupref != 0 && entry.value().as_aggref().is_none())
}

/// What is applied to a column on its way to a predicate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Risk {
    None,
    /// An expression that can fail, over several relations.
    InJoin,
    Anywhere,
}

/// Removes the candidates whose materialization may protect a predicate from an error. `levels` are nested queries, outermost first.
struct Analysis<'a> {
    /// The CTEs that need no fence.
    candidates: Vec<Cte>,
    /// The CTEs that remove no rows, and so protect nothing.
    unfiltered: Vec<Cte>,
    nesting: &'a Nesting,
    steps: usize,
}

impl Analysis<'_> {
    fn check_outputs(&mut self, statement: Ref<Query>) {
        let levels = statement.levels();
        let mut outputs = levels.iter().flat_map(|&level| {
            let keys = level.entries().filter_map(crate::pg::compat::group_expressions).map(Ref::node);
            items!(level.targetList, TargetEntry).map(Ref::value).chain(keys)
        });
        let is_late =
            |output: NodeRef| output.contains(&mut |node| node.as_aggref().is_some()) && !output.has_sublinks();
        if levels.iter().copied().any(evaluates_outputs_early)
            && outputs.any(|output| !is_late(output) && !is_infallible(output))
        {
            self.candidates.retain(|cte| !body(*cte).is_some_and(|body| exposes_joins(body, self.nesting)));
        }
    }

    fn reject_filtered(&mut self) {
        self.candidates.retain(|cte| self.unfiltered.contains(cte));
    }

    /// The outputs of a sublink can become join clauses.
    fn check_level(&mut self, levels: &[Ref<Query>], is_sublink: bool) {
        let Some(&query) = levels.last().filter(|_| !self.candidates.is_empty()) else { return };
        let is_lateral = query.entries().any(|entry| entry.lateral);
        if is_lateral || query.hasRecursive {
            self.reject_filtered();
        }
        if !query.groupingSets.is_null() {
            self.reject_pulled_up(levels);
        }

        for predicates in
            [child!(query.jointree), child!(query.havingQual), child!(query.targetList).filter(|_| is_sublink)]
                .into_iter()
                .flatten()
        {
            self.trace(predicates, levels, Risk::None, None);
        }
        self.check_nested(query.node(), levels);
    }

    /// Rejects the candidates that could be merged into the innermost level. Its grouping sets would take equal outputs for one key.
    fn reject_pulled_up(&mut self, levels: &[Ref<Query>]) {
        stack::check_depth();
        self.steps += 1;
        let Some(&query) = levels.last().filter(|_| self.steps <= MAX_STEPS) else { return self.candidates.clear() };
        for entry in query.entries().filter(|entry| !entry.self_reference) {
            let (cte, outer) = referenced_cte(entry, levels);
            if let Some(source) = cte.map_or_else(|| subquery(entry), body).filter(|source| !stays_separate(*source)) {
                self.candidates.retain(|candidate| Some(*candidate) != cte);
                self.reject_pulled_up(&[outer, &[source]].concat());
            }
        }
    }

    fn check_nested(&mut self, node: NodeRef, levels: &[Ref<Query>]) {
        node.for_each_child(|child| match child.as_query() {
            Some(query) => self.check_level(&[levels, &[query]].concat(), node.as_sublink().is_some()),
            None => self.check_nested(child, levels),
        });
    }

    /// Follows the columns of a predicate to their sources. `within` is the candidate that has been entered.
    fn trace(&mut self, node: NodeRef, levels: &[Ref<Query>], mut risk: Risk, within: Option<Cte>) {
        stack::check_depth();
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return self.candidates.clear();
        }
        if let Some(var) = node.as_var() {
            return self.trace_column(var, levels, risk, within);
        }
        if let Some(query) = node.as_query() {
            // A correlated subquery can fail for the rows that the CTE would have removed.
            return node.walk(|inner| {
                if inner.as_var().is_some_and(|var| var.varlevelsup > 0) && query.is_correlated() {
                    self.reject_filtered();
                }
            });
        }
        if node.as_aggref().is_some() {
            return self.reject_if(risk != Risk::None, within);
        }
        if risk == Risk::None && can_fail(node) {
            risk = if within.is_none() && joins_relations(node) { Risk::InJoin } else { Risk::Anywhere };
        }
        node.for_each_child(|child| self.trace(child, levels, risk, within));
    }

    fn trace_column(&mut self, var: Ref<Var>, levels: &[Ref<Query>], risk: Risk, mut within: Option<Cte>) {
        self.reject_if(risk != Risk::None, within);
        let mut levels = &levels[..levels.len().saturating_sub(var.varlevelsup as usize)];
        let Some(entry) = levels.last().and_then(|query| query.entry(var.varno)).filter(|_| var.varattno != 0) else {
            return self.reject_filtered();
        };
        if let Some(expression) = entry.aliased_expression(var.varattno) {
            return self.trace(expression, levels, risk, within);
        }
        let mut source = subquery(entry);
        if entry.is_cte() {
            let cte;
            (cte, levels) = referenced_cte(entry, levels);
            source = cte.and_then(body);
            if entry.self_reference {
                return;
            }
            within = cte.filter(|cte| self.candidates.contains(cte)).or(within);
        }
        let Some(source) = source else { return };
        if risk == Risk::InJoin && stays_separate(source) {
            return;
        }

        self.trace_output(source, var.varattno, levels, risk, within);
    }

    fn trace_output(&mut self, query: Ref<Query>, column: i16, outer: &[Ref<Query>], risk: Risk, within: Option<Cte>) {
        self.reject_if(risk != Risk::None, within);
        let levels = [outer, &[query]].concat();
        if !query.setOperations.is_null() {
            for branch in query.entries().filter_map(subquery) {
                self.trace_output(branch, column, &levels, risk, within);
            }
        } else if let Some(output) = query.outputs().find(|output| output.resno == column) {
            self.trace(output.value(), &levels, risk, within);
        }
    }

    fn reject_if(&mut self, is_unsafe: bool, cte: Option<Cte>) {
        self.candidates
            .retain(|candidate| !is_unsafe || Some(*candidate) != cte || self.unfiltered.contains(candidate));
    }
}

fn joins_relations(expression: NodeRef) -> bool {
    let mut first = None;
    expression.contains(&mut |node| node.as_var().is_some_and(|var| *first.get_or_insert(var.varno) != var.varno))
}
