//! Cost-based inlining of common table expressions that are referenced more than once.
//!
//! PostgreSQL materializes them as rows, which rules out batches, predicate pushdown, runtime filters and parallel scans.
//! Evaluating one per reference is equivalent if it is deterministic, and if no expression that can fail moves ahead of its filters.

use super::joined_subqueries::compares;
use crate::columnar::am;
use crate::pg::access::relation::OpenRel;
use crate::pg::compat;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, child, items};
use crate::pg::pg_sys::{
    self, CTEMaterialize, CmdType, CommonTableExpr, NodeTag, PlannedStmt, Query, RTEKind, RangeTblEntry, Var,
};
use pgrx::pg_guard;
use std::ffi::CStr;

/// Planning again takes about this many cost units per range table entry, times a safety factor.
const MIN_COST_PER_ENTRY: f64 = 400.0;
const MAX_REFERENCES: i32 = 16;
/// Bounds the analysis, which follows each column to its source.
const MAX_STEPS: usize = 50_000;

type Cte = Ref<CommonTableExpr>;

/// Whether the top level of a SELECT has a CTE with several references.
///
/// # Safety
/// `query` must be a well-formed query.
#[inline]
pub unsafe fn may_concern(query: *mut Query) -> bool {
    // SAFETY: `cteList` holds only CommonTableExpr nodes.
    unsafe {
        let is_shared = |cte: &*mut CommonTableExpr| (**cte).cterefcount > 1;
        !(*query).cteList.is_null()
            && (*query).commandType == CmdType::CMD_SELECT
            && super::settings::enable_cte_inlining()
            && compat::pointers((*query).cteList).iter().any(is_shared)
    }
}

/// Whether a plan is expensive enough to justify planning an alternative.
pub fn is_worthwhile(plan: Ref<PlannedStmt>) -> bool {
    // SAFETY: a planned SELECT has a plan tree, and its range table is null or a list.
    unsafe {
        (*plan.planTree).total_cost > MIN_COST_PER_ENTRY * plan.rtable.as_ref().map_or(0.0, |list| list.length.into())
    }
}

/// A copy of the query in which the eligible CTEs are NOT MATERIALIZED; null if there are none.
///
/// # Safety
/// `query` must be a rewritten query that has not been planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn alternative(query: *mut Query) -> *mut Query {
    // SAFETY: the planner hook receives a well-formed query.
    let query = unsafe { Ref::of(query) };
    let candidates = items!(query.cteList, CommonTableExpr).filter(|cte| is_candidate(*cte)).collect();
    let mut analysis = Analysis { candidates, steps: 0 };
    analysis.check_level(&[query], false);
    if analysis.candidates.is_empty() {
        return std::ptr::null_mut();
    }
    let copy = query.copy();
    for (original, cte) in items!(query.cteList, CommonTableExpr).zip(items!(copy.cteList, CommonTableExpr)) {
        if analysis.candidates.contains(&original) {
            // SAFETY: the node belongs to the new copy, and no reference to it is live.
            unsafe { (*cte.raw()).ctematerialized = CTEMaterialize::CTEMaterializeNever };
        }
    }
    copy.raw()
}

fn body(cte: Cte) -> Option<Ref<Query>> {
    child!(cte.ctequery)?.cast()
}

fn subquery(entry: Ref<RangeTblEntry>) -> Option<Ref<Query>> {
    child!(entry.subquery)?.cast()
}

/// The CTE that an entry of the innermost level reads, if any, and the levels around the entry's query.
fn referenced_cte(entry: Ref<RangeTblEntry>, levels: &[Ref<Query>]) -> (Option<Cte>, &[Ref<Query>]) {
    if entry.rtekind != RTEKind::RTE_CTE {
        return (None, levels);
    }
    let levels = &levels[..levels.len().saturating_sub(entry.ctelevelsup as usize)];
    // SAFETY: a CTE and each reference to it have terminated names.
    let is_named = |cte: &Cte| unsafe { CStr::from_ptr(cte.ctename) == CStr::from_ptr(entry.ctename) };
    (levels.last().and_then(|&owner| items!(owner.cteList, CommonTableExpr).find(is_named)), levels)
}

fn is_candidate(cte: Cte) -> bool {
    let is_default = cte.ctematerialized == CTEMaterialize::CTEMaterializeDefault;
    let Some(body) = body(cte).filter(|_| is_default && (2..=MAX_REFERENCES).contains(&cte.cterefcount)) else {
        return false;
    };
    let is_columnar = |entry: Ref<RangeTblEntry>| {
        entry.rtekind == RTEKind::RTE_RELATION
            && OpenRel::locked(entry.relid).is_some_and(|open| am::is_columnar(open.rel().raw()))
    };
    body.levels().into_iter().any(|level| items!(level.rtable, RangeTblEntry).any(is_columnar))
        && !body.node().is_volatile()
        && !body.node().contains(&mut |node| !is_deterministic(node))
}

/// Whether a node's result is independent of row order. References to other CTEs are refused too: chains would grow exponentially.
fn is_deterministic(node: NodeRef) -> bool {
    if let Some(query) = node.cast::<Query>() {
        let is_stable = |entry: Ref<RangeTblEntry>| {
            entry.rtekind != RTEKind::RTE_CTE
                && entry.tablesample.is_null()
                && entry.relkind as u8 != pg_sys::RELKIND_FOREIGN_TABLE
        };
        // A predicate that is pushed into grouping sets can be mistaken for one of their keys.
        return !(query.has_limit() || query.hasDistinctOn || query.hasWindowFuncs)
            && query.groupingSets.is_null()
            && items!(query.rtable, RangeTblEntry).all(is_stable);
    }
    if let Some(call) = node.cast::<pg_sys::Aggref>() {
        return super::joined_subqueries::is_exact(call);
    }
    let collects_rows =
        node.cast::<pg_sys::SubLink>().is_some_and(|link| link.subLinkType == pg_sys::SubLinkType::ARRAY_SUBLINK);
    !collects_rows && node.functions().iter().all(|function| function.to_u32() < pg_sys::FirstNormalObjectId)
}

/// Whether a query is planned separately, so that only single-relation predicates are pushed into it.
fn stays_separate(query: Ref<Query>) -> bool {
    let mut branches = items!(query.rtable, RangeTblEntry).filter_map(subquery);
    query.is_grouped() || (!query.setOperations.is_null() && branches.all(|branch| branch.is_grouped()))
}

/// Whether inlining merges joins of this query into the outer query's.
fn exposes_joins(query: Ref<Query>) -> bool {
    stack::check_depth();
    let has_joins =
        query.hasSubLinks || (query.setOperations.is_null() && items!(query.rtable, RangeTblEntry).count() > 1);
    !query.is_grouped() && (has_joins || items!(query.rtable, RangeTblEntry).filter_map(subquery).any(exposes_joins))
}

/// The planner can evaluate sort keys, grouping keys and the nullable outputs of outer joins below other joins.
fn evaluates_outputs_early(query: Ref<Query>) -> bool {
    let is_outer_join = |entry: Ref<RangeTblEntry>| {
        entry.rtekind == RTEKind::RTE_JOIN && entry.jointype != pg_sys::JoinType::JOIN_INNER
    };
    items!(query.rtable, RangeTblEntry).any(is_outer_join)
        || items!(query.targetList, TargetEntry)
            .any(|entry| entry.ressortgroupref != 0 && entry.value().tag() != NodeTag::T_Aggref)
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
struct Analysis {
    candidates: Vec<Cte>,
    steps: usize,
}

impl Analysis {
    /// The outputs of a sublink can become join clauses.
    fn check_level(&mut self, levels: &[Ref<Query>], is_sublink: bool) {
        let Some(&query) = levels.last().filter(|_| !self.candidates.is_empty()) else { return };
        let is_lateral = items!(query.rtable, RangeTblEntry).any(|entry| entry.lateral);
        if is_lateral || query.hasRecursive || query.hasModifyingCTE || !query.rowMarks.is_null() {
            return self.candidates.clear();
        }
        if !query.groupingSets.is_null() {
            self.reject_pulled_up(levels);
        }
        if evaluates_outputs_early(query) {
            self.candidates.retain(|cte| !body(*cte).is_some_and(exposes_joins));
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
        for entry in items!(query.rtable, RangeTblEntry).filter(|entry| !entry.self_reference) {
            let (cte, outer) = referenced_cte(entry, levels);
            if let Some(source) = cte.map_or_else(|| subquery(entry), body).filter(|source| !stays_separate(*source)) {
                self.reject_if(true, cte);
                self.reject_pulled_up(&[outer, &[source]].concat());
            }
        }
    }

    fn check_nested(&mut self, node: NodeRef, levels: &[Ref<Query>]) {
        node.for_each_child(|child| match child.cast::<Query>() {
            Some(query) => self.check_level(&[levels, &[query]].concat(), node.tag() == NodeTag::T_SubLink),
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
        if let Some(var) = node.cast::<Var>() {
            return self.trace_column(var, levels, risk, within);
        }
        if let Some(query) = node.cast::<Query>() {
            // A correlated subquery can fail for the rows that the CTE would have removed.
            return node.walk(|inner| {
                if inner.cast::<Var>().is_some_and(|var| var.varlevelsup > 0) && query.is_correlated() {
                    self.candidates.clear();
                }
            });
        }
        if node.tag() == NodeTag::T_Aggref {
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
            return self.candidates.clear();
        };
        if let Some(expression) = entry.aliased_expression(var.varattno) {
            return self.trace(expression, levels, risk, within);
        }
        let mut source = subquery(entry);
        if entry.rtekind == RTEKind::RTE_CTE {
            let cte;
            (cte, levels) = referenced_cte(entry, levels);
            source = cte.and_then(body);
            within = cte.filter(|cte| self.candidates.contains(cte));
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
            for branch in items!(query.rtable, RangeTblEntry).filter_map(subquery) {
                self.trace_output(branch, column, &levels, risk, within);
            }
        } else if let Some(output) = query.outputs().find(|output| output.resno == column) {
            self.trace(output.value(), &levels, risk, within);
        }
    }

    fn reject_if(&mut self, is_unsafe: bool, cte: Option<Cte>) {
        self.candidates.retain(|candidate| !is_unsafe || Some(*candidate) != cte);
    }
}

/// Of the node itself, without its arguments.
fn can_fail(node: NodeRef) -> bool {
    use NodeTag::*;
    let operator = node.cast::<pg_sys::OpExpr>().map(|call| call.opno);
    match operator.or_else(|| node.cast::<pg_sys::ScalarArrayOpExpr>().map(|call| call.opno)) {
        Some(operator) => !compares(operator),
        None => !matches!(
            node.tag(),
            T_List
                | T_FromExpr
                | T_JoinExpr
                | T_TargetEntry
                | T_BoolExpr
                | T_NullTest
                | T_RelabelType
                | T_CoalesceExpr
                | T_SubLink
        ),
    }
}

fn joins_relations(expression: NodeRef) -> bool {
    let mut first = None;
    expression.contains(&mut |node| node.cast::<Var>().is_some_and(|var| *first.get_or_insert(var.varno) != var.varno))
}
