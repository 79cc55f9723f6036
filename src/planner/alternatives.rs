//! Plans equivalent forms of a statement and keeps the cheapest. Each stage rewrites the best form of the stage before it.

use super::decorrelation::{self, Form, Planner, Scope, is_cheaper};
use super::row_order::may_be_columnar;
use super::{cte_inlining, cursor_needs, eager_aggregation, settings};
use crate::execution;
use crate::execution::heap_planning::is_scanned_in_batches;
use crate::monitor::counters::{self, Counter};
use crate::pg::node::{Command, Ref, field};
use crate::pg::pg_sys::{CURSOR_OPT_FAST_PLAN, ParamListInfo, PlannedStmt, Query, RangeTblEntry};
use pgrx::pg_guard;

/// Planning again takes about this many cost units per range table entry, times a safety factor.
const MIN_COST_PER_ENTRY: f64 = 400.0;

/// Rows that are locked or updated can be rechecked one by one, with the plan's nodes.
fn only_reads(levels: &[Ref<Query>]) -> bool {
    levels.iter().all(|level| matches!(level.command(), Command::Select | Command::Insert) && level.rowMarks.is_null())
}

fn has_subqueries(levels: &[Ref<Query>]) -> bool {
    levels.iter().any(|level| level.hasSubLinks || level.hasTargetSRFs || !level.cteList.is_null())
        || levels.iter().flat_map(|&level| level.entries()).any(|entry| entry.lateral)
}

fn reads_expensive_tables(statement: Ref<Query>) -> bool {
    let mut tables =
        statement.levels().into_iter().flat_map(|level| level.entries()).filter_map(|entry| entry.relation());
    tables.any(decorrelation::has_expensive_lookups)
}

/// A copy of the statement if it may have other forms, and otherwise null.
///
/// # Safety
/// `query` must be a rewritten query that has not been planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn copy_if_any(query: *mut Query, may_aggregate_eagerly: bool) -> *mut Query {
    // SAFETY: the rewriter returns well-formed trees, which live until planning ends.
    let statement = unsafe { Ref::of(query) };
    let levels = statement.levels();
    let entries = || levels.iter().flat_map(|&level| level.entries());
    let is_vectorized =
        |entry: Ref<RangeTblEntry>| may_be_columnar(entry) || entry.relation().is_some_and(is_scanned_in_batches);
    let has_others = if has_subqueries(&levels) {
        entries().any(is_vectorized) || reads_expensive_tables(statement)
    } else {
        may_aggregate_eagerly
            && levels.iter().any(|level| eager_aggregation::may_concern(*level))
            && entries().any(is_vectorized)
    };
    if has_others { statement.copy().raw() } else { std::ptr::null_mut() }
}

struct Search {
    planner: Planner,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
    query: Ref<Query>,
    form: Option<Form>,
    plan: Ref<PlannedStmt>,
    /// The plan of the statement as it was written.
    original: Ref<PlannedStmt>,
}

impl Search {
    fn consider(&mut self, query: Ref<Query>, form: Option<Form>) {
        // SAFETY: the planner consumes a copy, with the arguments of the hook.
        unsafe {
            let plan = decorrelation::plan(
                self.planner,
                query.copy().raw(),
                form.as_ref(),
                self.text,
                self.options,
                self.parameters,
            );
            if let Some(plan) = Ref::new(plan).filter(|plan| is_cheaper(plan.raw(), self.plan.raw()))
                && cursor_needs::are_met(plan.raw(), self.original.raw(), self.options)
            {
                (self.query, self.form, self.plan) = (query, form, plan);
            }
        }
    }

    fn decorrelate(&mut self, scope: Scope) {
        let (query, is_cursor) = (self.query, self.options & CURSOR_OPT_FAST_PLAN as i32 != 0);
        for &form in scope.forms() {
            let Some(other) = decorrelation::rewritten(query, scope, form, is_cursor) else {
                // The restricted form has the same subqueries as the grouped one.
                if form == Form::Grouped { break } else { continue }
            };
            self.consider(other, Some(form));
        }
    }

    fn is_worthwhile(&self) -> bool {
        let plan = self.plan;
        let entries = plan.entries().filter(|entry| !entry.is_only_locked()).count();
        field!(plan.planTree).is_some_and(|top| top.total_cost > MIN_COST_PER_ENTRY * entries as f64)
    }
}

/// The cheapest of `plan` and the plans of the other forms.
///
/// # Safety
/// `query` must come from [`copy_if_any`], and `plan` from planning its original just now with the other arguments.
#[pg_guard]
pub unsafe extern "C-unwind" fn cheapest(
    planner: Planner,
    query: *mut Query,
    plan: *mut PlannedStmt,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
    may_aggregate_eagerly: bool,
) -> *mut PlannedStmt {
    // SAFETY: both trees are well-formed, and only copies of the query are changed or planned.
    let mut search = unsafe {
        Search {
            planner,
            text,
            options,
            parameters,
            query: Ref::of(query),
            form: None,
            plan: Ref::of(plan),
            original: Ref::of(plan),
        }
    };
    let levels = search.query.levels();
    let is_analytical = execution::planning::has_scans() && only_reads(&levels);
    if settings::enable_joined_subqueries() && has_subqueries(&levels) {
        let is_expensive = reads_expensive_tables(search.query);
        if is_analytical && search.is_worthwhile() {
            search.decorrelate(Scope::Lateral);
        }
        // Lookups in heaps are cheap, so a short transaction should not pay for further plans.
        if (is_analytical || is_expensive && only_reads(&levels)) && search.is_worthwhile() {
            search.decorrelate(Scope::Scans);
        } else if is_expensive {
            search.decorrelate(Scope::Aggregates);
        }
        for scope in [Scope::Others, Scope::SetReturning] {
            if is_analytical && search.is_worthwhile() {
                search.decorrelate(scope);
            }
        }
        counters::add(Counter::JoinedSubqueries, u64::from(search.plan.raw() != plan));
    }
    if is_analytical && settings::enable_cte_inlining() && search.is_worthwhile() {
        cte_inlining::alternatives(search.query).into_iter().for_each(|other| search.consider(other, search.form));
    }
    if is_analytical && may_aggregate_eagerly && search.is_worthwhile() {
        // SAFETY: the planner consumes a copy, with the arguments of the hook.
        let plan_query = |query: Ref<Query>| unsafe {
            Ref::new(decorrelation::plan(planner, query.copy().raw(), search.form.as_ref(), text, options, parameters))
        };
        // SAFETY: both are finished plans of the statement.
        let is_usable = |other: &Ref<PlannedStmt>| unsafe { cursor_needs::are_met(other.raw(), plan, options) };
        if let Some(other) = eager_aggregation::cheaper_plan(search.query, search.plan, &plan_query).filter(is_usable) {
            return other.raw();
        }
    }
    search.plan.raw()
}
