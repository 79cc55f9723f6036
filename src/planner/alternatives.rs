//! Plans equivalent forms of a statement and keeps the cheapest. Each stage rewrites the best form of the stage before it.

use super::decorrelation::{self, Baseline, Form, Planner, Scope, is_cheaper};
use super::early_stop::{self, Reader};
use super::lookups::Lookups;
use super::row_order::may_be_columnar;
use super::{cte_inlining, cursor_needs, eager_aggregation, settings};
use crate::execution;
use crate::execution::heap_planning::is_scanned_in_batches;
use crate::monitor::counters::{self, Counter};
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::{Command, Ref, field};
use crate::pg::pg_sys::{ParamListInfo, PlannedStmt, Query, RangeTblEntry};
use pgrx::pg_guard;
use std::rc::Rc;

/// Planning again takes about this many cost units per range table entry, times a safety factor.
const MIN_COST_PER_ENTRY: f64 = 400.0;
/// The same for each pair of relations that the join search considers.
const MIN_COST_PER_JOIN: f64 = 200.0;
/// With so many subqueries, the width of the joined rows doubles that.
const WIDE_JOIN_SUBQUERIES: f64 = 20.0;
/// The subqueries whose join orders are searched together, with the default `join_collapse_limit`.
const MAX_SEARCHED_SUBQUERIES: usize = 7;
/// The least cost of a statement with lookups is not inflated, as the planner's estimates are. This relates it to the constants above.
const LOOKUP_COST_FACTOR: f64 = 4.0;

pub(super) fn total_cost(plan: Ref<PlannedStmt>) -> f64 {
    field!(plan.planTree).map_or(0.0, |top| top.total_cost)
}

/// What it costs to plan the joins with so many subqueries of one level. They commute, so each can join any subset of the others.
fn join_search_cost(subqueries: usize) -> f64 {
    let subsets = 1_usize << subqueries.clamp(1, MAX_SEARCHED_SUBQUERIES).saturating_sub(1);
    let joins = (subqueries * (subsets - 1)) as f64;
    joins * MIN_COST_PER_JOIN * (1.0 + subqueries as f64 / WIDE_JOIN_SUBQUERIES)
}

/// Rows that are locked or updated can be rechecked one by one, with the plan's nodes.
fn only_reads(levels: &[Ref<Query>]) -> bool {
    levels.iter().all(|level| matches!(level.command(), Command::Select | Command::Insert) && level.rowMarks.is_null())
}

fn has_subqueries(levels: &[Ref<Query>]) -> bool {
    levels.iter().any(|level| level.hasSubLinks || level.hasTargetSRFs || !level.cteList.is_null())
        || levels.iter().flat_map(|&level| level.entries()).any(|entry| entry.lateral)
}

pub(super) fn reads_expensive_tables(statement: Ref<Query>) -> bool {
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
    baseline: Rc<Baseline>,
}

impl Search {
    fn plan_form(&self, query: Ref<Query>, form: Option<Form>) -> Option<Ref<PlannedStmt>> {
        let Self { planner, text, options, parameters, .. } = *self;
        // SAFETY: the planner consumes a copy, with the arguments of the hook.
        unsafe { Ref::new(decorrelation::plan(planner, query.copy().raw(), form.as_ref(), text, options, parameters)) }
    }

    /// Whether a plan is cheaper than the best one so far, and supports what a cursor can ask of the original.
    fn is_improved_by(&self, plan: Ref<PlannedStmt>) -> bool {
        // SAFETY: all three are finished plans of the statement.
        unsafe {
            is_cheaper(plan.raw(), self.plan.raw())
                && cursor_needs::are_met(plan.raw(), self.original.raw(), self.options)
        }
    }

    /// Whether a plan can stop early wherever the best one so far can. A reader is expected to fetch all rows, unless one can fail.
    fn stops_as_early(&self, plan: Ref<PlannedStmt>) -> bool {
        early_stop::is_kept(plan, self.plan, self.baseline.reader)
            || (self.baseline.reader == Reader::Unknown
                && is_infallible(self.query.node())
                && early_stop::is_kept(plan, self.plan, Reader::Complete))
    }

    fn inline_ctes(&mut self) {
        for query in cte_inlining::alternatives(self.query) {
            let Some(plan) = self.plan_form(query, self.form) else { continue };
            if self.is_improved_by(plan) && self.stops_as_early(plan) {
                self.query = query;
                self.plan = plan;
            }
        }
    }

    fn decorrelate(&mut self, scope: Scope) {
        let query = self.query;
        let counts = Vec::from_iter(query.levels().into_iter().map(|it| decorrelation::subquery_count(it, scope)));
        if counts.iter().all(|count| *count == 0) {
            return;
        }
        let search_cost: f64 = counts.into_iter().map(join_search_cost).sum();
        // The least that the statement costs with its lookups.
        let mut least = f64::INFINITY;
        if scope.has_lookups() {
            least = total_cost(self.plan) - Lookups::of(self.plan).excess;
            if LOOKUP_COST_FACTOR * least <= self.planning_cost() + search_cost {
                return;
            }
        }
        let mut best_toast_cost = 0.0;
        for &form in scope.forms() {
            if total_cost(self.plan) + best_toast_cost < search_cost {
                break;
            }
            let Some(other) = decorrelation::rewritten(query, scope, form, &self.baseline) else {
                // The restricted form has the same subqueries as the grouped one.
                if form == Form::Grouped { break } else { continue }
            };
            let Some(plan) = self.plan_form(other.query, Some(form)) else { continue };
            let most = total_cost(plan) + other.toast_cost;
            let is_bounded = match scope {
                Scope::SetReturning => self.stops_as_early(plan),
                // A lateral subquery does the same lookups. Those that remain are equally cheap in both plans.
                _ => !scope.has_lookups() || form == Form::Lateral || most - Lookups::of(plan).excess < least,
            };
            let repays_toast = other.toast_cost <= best_toast_cost || most < total_cost(self.plan) + best_toast_cost;
            if is_bounded && repays_toast && self.is_improved_by(plan) {
                self.query = other.query;
                self.form = Some(form);
                self.plan = plan;
                best_toast_cost = other.toast_cost;
            }
        }
    }

    /// What a plan must be able to save for the statement to be planned again.
    fn planning_cost(&self) -> f64 {
        MIN_COST_PER_ENTRY * self.plan.entries().filter(|entry| !entry.is_only_locked()).count() as f64
    }

    fn is_worthwhile(&self) -> bool {
        total_cost(self.plan) > self.planning_cost()
    }
}

/// The cheapest of `plan` and the plans of the other forms.
///
/// # Safety
/// `query` must come from [`copy_if_any`], and `plan` from planning its original just now with the other arguments.
/// `native` must be null, or its plan without Orochi's paths.
#[pg_guard]
pub unsafe extern "C-unwind" fn cheapest(
    planner: Planner,
    query: *mut Query,
    plan: *mut PlannedStmt,
    native: *mut PlannedStmt,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
    may_aggregate_eagerly: bool,
) -> *mut PlannedStmt {
    // SAFETY: the trees are well-formed, and only copies of the query are changed or planned.
    let (query, original, native) = unsafe { (Ref::of(query), Ref::of(plan), Ref::new(native)) };
    let baseline = Rc::new(Baseline {
        reader: Reader::of(original, options),
        finishes_first: early_stop::finishes_first(original) && native.is_none_or(early_stop::finishes_first),
        is_generic: parameters.is_null(),
        lookups: Lookups::of(original),
    });
    let mut search =
        Search { planner, text, options, parameters, query, form: None, plan: original, original, baseline };
    let levels = query.levels();
    let is_analytical = execution::planning::has_scans() && only_reads(&levels);
    if settings::enable_joined_subqueries() && has_subqueries(&levels) {
        let is_expensive = reads_expensive_tables(query);
        let may_scan = is_analytical || (is_expensive && only_reads(&levels));
        if is_analytical && search.is_worthwhile() {
            search.decorrelate(Scope::Lateral);
        }
        // Lookups in heaps are cheap, so a short transaction should not pay for further plans.
        if may_scan && search.is_worthwhile() {
            search.decorrelate(Scope::Scans);
        } else if is_expensive {
            search.decorrelate(Scope::Aggregates);
        }
        if is_analytical && search.is_worthwhile() {
            search.decorrelate(Scope::Others);
        }
        for scope in [Scope::LateralLookups, Scope::Lookups] {
            if may_scan && !search.baseline.lookups.is_empty() {
                search.decorrelate(scope);
            }
        }
        if is_analytical && search.is_worthwhile() {
            search.decorrelate(Scope::SetReturning);
        }
        counters::add(Counter::JoinedSubqueries, u64::from(search.plan != original));
    }
    if is_analytical && settings::enable_cte_inlining() && search.is_worthwhile() {
        search.inline_ctes();
    }
    if is_analytical && may_aggregate_eagerly && search.is_worthwhile() {
        let other = eager_aggregation::cheaper_plan(search.query, search.plan, &|it| search.plan_form(it, search.form));
        if let Some(other) = other.filter(|other| search.is_improved_by(*other) && search.stops_as_early(*other)) {
            return other.raw();
        }
    }
    search.plan.raw()
}
