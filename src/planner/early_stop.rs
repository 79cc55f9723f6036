//! Finds out whether a statement can end before it has read all of its input.
//!
//! PostgreSQL computes a row when it is fetched. A row that is never fetched costs nothing and raises no error, whether a LIMIT
//! or the reader of the statement leaves it out.

use crate::pg::memory::stack;
use crate::pg::node::{Command, NodeRef, PlanView, Ref, View, child, children, field, items};
use crate::pg::pg_sys::AggStrategy::{AGG_HASHED, AGG_PLAIN};
use crate::pg::pg_sys::{CURSOR_OPT_FAST_PLAN, Plan, PlannedStmt};
use crate::pg::server::backend;
use pgrx::pg_guard;

/// A node streams if its first row takes less than this share of its cost.
const MAX_STARTUP_SHARE: f64 = 0.1;

/// What fetches the rows of a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    /// Fetches all rows: the simple query protocol, or a statement that stores them.
    Complete,
    /// Decides after planning: SELECT INTO, a FOR loop, an SQL function, or an Execute message with a row limit.
    Unknown,
    Cursor,
}

impl Reader {
    /// Of the statement that is being planned with these options.
    pub fn of(plan: Ref<PlannedStmt>, options: i32) -> Self {
        if options & CURSOR_OPT_FAST_PLAN as i32 != 0 {
            Self::Cursor
        } else if plan.command() != Command::Select || backend::is_in_simple_query() {
            Self::Complete
        } else {
            Self::Unknown
        }
    }
}

/// Whether a node reads all of its input before it returns a row.
pub fn is_blocking(node: Ref<Plan>) -> bool {
    match node.view() {
        PlanView::Sort(_) | PlanView::Hash(_) => true,
        PlanView::Agg(aggregate) => matches!(aggregate.aggstrategy, AGG_PLAIN | AGG_HASHED),
        PlanView::CustomScan(scan) => [c"VectorAggregate", c"VectorSort", c"VectorTopN"].contains(&scan.name()),
        _ => false,
    }
}

/// Whether a plan reads its input and runs all of its subplans before it returns its first row.
pub fn finishes_first(plan: Ref<PlannedStmt>) -> bool {
    let mut next = field!(plan.planTree);
    while let Some(node) = next {
        let is_blocking = is_blocking(node);
        if node.expressions().into_iter().any(|expression| has_late_subplan(expression, is_blocking)) {
            return false;
        }
        if is_blocking {
            return true;
        }
        next = node.children().next().filter(|_| node.children().count() == 1);
    }
    false
}

/// A blocking node evaluates the arguments of its aggregates for all rows.
fn has_late_subplan(node: NodeRef, is_blocking: bool) -> bool {
    match node.view() {
        View::SubPlan(_) => true,
        View::Aggref(_) if is_blocking => false,
        _ => node.any_child(&mut |child| has_late_subplan(child, is_blocking)),
    }
}

/// Whether `other` can stop early wherever `plan` can.
pub fn is_kept(other: Ref<PlannedStmt>, plan: Ref<PlannedStmt>, reader: Reader) -> bool {
    stopping_points(other, reader) >= stopping_points(plan, reader)
}

/// [`is_kept`] for the planner hook.
///
/// # Safety
/// Both must be finished plans of the statement that is being planned with these options.
#[pg_guard]
pub unsafe extern "C-unwind" fn is_kept_by(other: *mut PlannedStmt, plan: *mut PlannedStmt, options: i32) -> bool {
    // SAFETY: finished plans are well-formed, and are only read.
    let (other, plan) = unsafe { (Ref::of(other), Ref::of(plan)) };
    is_kept(other, plan, Reader::of(plan, options))
}

/// The number of consumers that can stop a streaming node.
fn stopping_points(plan: Ref<PlannedStmt>, reader: Reader) -> usize {
    let is_stopped_by_reader = reader != Reader::Complete && field!(plan.planTree).is_some_and(streams);
    usize::from(is_stopped_by_reader) + plan.roots().map(stopping_limits).sum::<usize>()
}

fn stopping_limits(node: Ref<Plan>) -> usize {
    stack::check_depth();
    let has_count = matches!(node.view(), PlanView::Limit(limit) if !limit.limitCount.is_null());
    usize::from(has_count && node.children().any(streams)) + node.children().map(stopping_limits).sum::<usize>()
}

/// Whether a node returns its first row long before its last.
pub fn streams(node: Ref<Plan>) -> bool {
    !is_blocking(node) && node.startup_cost < MAX_STARTUP_SHARE * node.total_cost
}

/// The parts of an expression that it evaluates only for some values of its other parts.
fn skippable_parts(node: NodeRef) -> Vec<NodeRef> {
    let mut parts = match node.view() {
        View::BoolExpr(logic) => children!(logic.args),
        View::CoalesceExpr(choice) => children!(choice.args),
        View::CaseExpr(case) => {
            let branches = items!(case.args, CaseWhen).flat_map(|when| [child!(when.expr), child!(when.result)]);
            branches.chain([child!(case.defresult)]).flatten().collect()
        }
        View::Aggref(call) if !call.aggfilter.is_null() => return children!(call.args),
        _ => Vec::new(),
    };
    // The first part is always evaluated.
    parts.split_off(parts.len().min(1))
}

/// The nodes of an expression that `is_wanted` accepts, within its own query level, and that it does not always evaluate.
pub fn skippable(expression: NodeRef, is_wanted: fn(NodeRef) -> bool) -> Vec<NodeRef> {
    let mut found = Vec::new();
    expression.contains_in_level(&mut |node| {
        for part in skippable_parts(node) {
            part.contains_in_level(&mut |inner| {
                found.extend(Some(inner).filter(|inner| is_wanted(*inner)));
                false
            });
        }
        false
    });
    found
}
