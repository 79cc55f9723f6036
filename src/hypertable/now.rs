//! Plan-time chunk pruning for predicates such as `time > now() - interval '1 day'`.
//!
//! The planner prunes only by constants and leaves the rest to executor startup, which takes seconds with thousands of
//! chunks. Each such predicate therefore gets an implied one with a slightly earlier constant. That stays valid
//! while time advances. A plan records when it was derived, and [`super::stale_plans`] replaces it if `now()` is much earlier.

use super::definition::Definition;
use super::earliest::{DAY, MAX_CLOCK_STEP, MINUTE, clock, earliest};
use super::key::Kind;
use crate::pg::catalog::{RelKind, operators, types};
use crate::pg::memory::stack;
use crate::pg::node::build::{self, Strategy};
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{
    EntryKind, NodeRef, Ref, View, child, children, comparison, construct, field, items, nodes, set,
};
use crate::pg::pg_sys::{Oid, PlannedStmt, Query};
use crate::pg::{LockMode, OpenRel};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static DERIVED_BOUNDS: AtomicU64 = AtomicU64::new(0);

/// How many bounds this process has derived. If it changes while a query is planned, the plan needs [`record_clock`].
#[inline]
pub fn derived_bounds() -> u64 {
    DERIVED_BOUNDS.load(Relaxed)
}

/// # Safety
/// `plan` must be new.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn record_clock(plan: *mut PlannedStmt) {
    // SAFETY: the plan is well-formed, and nothing else refers to its lists.
    plan_notes::append(unsafe { Ref::of(plan) }, Note::Clock, ((clock() / MINUTE) as i32).cast_unsigned());
}

/// Whether a plan's bounds could exclude rows at the current time. Half of the margin is left for rounding.
pub fn is_from_the_future(plan: Ref<PlannedStmt>) -> bool {
    plan_notes::values(plan, Note::Clock)
        .any(|minute| clock() < i64::from(minute.cast_signed()) * MINUTE - MAX_CLOCK_STEP / 2)
}

/// Whether a query reads a partitioned table. Called for every query, and raises nothing.
///
/// # Safety
/// `query` must be a rewritten query.
pub unsafe fn may_concern(query: *const Query) -> bool {
    // SAFETY: a rewritten query is well-formed, and is only read.
    reads_partitioned_table(unsafe { Ref::of(query.cast_mut()) })
}

fn reads_partitioned_table(query: Ref<Query>) -> bool {
    query.entries().any(|entry| match entry.kind() {
        EntryKind::Relation => entry.relation_kind() == RelKind::PARTITIONED_TABLE,
        // `add_constants` then reports the depth.
        EntryKind::Subquery => stack::is_too_deep() || field!(entry.subquery).is_some_and(reads_partitioned_table),
        _ => false,
    })
}

/// Adds the implied predicates to a query and its subqueries in FROM.
///
/// # Safety
/// `query` must be a rewritten query that has not been planned, and its tables locked.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add_constants(query: *mut Query) {
    // SAFETY: a rewritten query is well-formed, and the planner may modify it.
    visit_query(unsafe { Ref::of(query) });
}

fn visit_query(query: Ref<Query>) {
    stack::check_depth();
    query
        .entries()
        .filter(|entry| entry.is_subquery())
        .filter_map(|entry| field!(entry.subquery))
        .for_each(visit_query);
    visit_join_tree(query, child!(query.jointree));
}

fn visit_join_tree(query: Ref<Query>, node: Option<NodeRef>) {
    stack::check_depth();
    match node.map(NodeRef::view) {
        Some(View::FromExpr(from)) => {
            nodes!(from.fromlist).iter().for_each(|item| visit_join_tree(query, Some(item)));
            set!(from, quals = child!(from.quals).map(|quals| with_constants(query, quals)));
        }
        Some(View::JoinExpr(join)) => {
            visit_join_tree(query, child!(join.larg));
            visit_join_tree(query, child!(join.rarg));
            set!(join, quals = child!(join.quals).map(|quals| with_constants(query, quals)));
        }
        _ => {}
    }
}

fn with_constants(query: Ref<Query>, quals: NodeRef) -> NodeRef {
    let all = quals.as_bool_expr().filter(|all| all.is_and()).map_or_else(|| vec![quals], |all| children!(all.args));
    let implied: Vec<_> = all.iter().filter_map(|condition| implied_bound(query, *condition)).collect();
    if implied.is_empty() { quals } else { construct::and(all.into_iter().chain(implied)) }
}

/// `time >= constant`, if a condition gives a hypertable's time column a lower bound that advances with the clock.
pub fn implied_bound(query: Ref<Query>, condition: NodeRef) -> Option<NodeRef> {
    let operation = condition.as_op()?;
    let [left, right] = operation.operands()?;
    if left.as_const().is_some() || right.as_const().is_some() {
        return None;
    }
    let is_first = is_time_column(query, left);
    if !is_first && !is_time_column(query, right) {
        return None;
    }
    let (column, bound) = if is_first { (left, right) } else { (right, left) };
    let r#type = column.result_type();
    let kind = Kind::of(r#type).filter(|kind| [Kind::TimestampTz, Kind::Timestamp, Kind::Date].contains(kind))?;
    let family = types::btree_family(r#type);
    let is_lower_bound = match operators::btree_strategy(operation.opno, family)? {
        Strategy::Greater | Strategy::GreaterEqual => is_first,
        Strategy::Less | Strategy::LessEqual => !is_first,
        Strategy::Equal => false,
    };
    if !is_lower_bound {
        return None;
    }
    let earliest = earliest(bound, kind == Kind::TimestampTz)?;
    DERIVED_BOUNDS.fetch_add(1, Relaxed);
    let tick = if kind == Kind::Date { earliest.div_euclid(DAY) } else { earliest };
    let operator = operators::btree_member(family, r#type, r#type, Strategy::GreaterEqual);
    kind.limits().has(tick).then(|| comparison(operator, Oid::INVALID, [column.copy(), build::constant(r#type, tick)]))
}

/// Whether an expression is the time column of a hypertable, directly or through subqueries.
pub fn is_time_column(query: Ref<Query>, node: NodeRef) -> bool {
    stack::check_depth();
    let Some(column) = node.as_var().filter(|column| column.varlevelsup == 0) else { return false };
    let Some(entry) = query.entry(column.varno) else { return false };
    match entry.kind() {
        EntryKind::Relation if entry.relation_kind() == RelKind::PARTITIONED_TABLE => {
            let table = OpenRel::table(entry.relid, LockMode::NoLock);
            Definition::of(table.rel()).is_some_and(|found| found.column.number == column.varattno)
        }
        EntryKind::Subquery => field!(entry.subquery).is_some_and(|subquery| {
            let output = items!(subquery.targetList, TargetEntry).find(|output| output.resno == column.varattno);
            output.is_some_and(|output| is_time_column(subquery, output.value()))
        }),
        _ => false,
    }
}
