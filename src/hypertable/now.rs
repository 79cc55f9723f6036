//! Plan-time chunk pruning for predicates such as `time > now() - interval '1 day'`.
//!
//! The planner prunes only by constants and leaves the rest to executor startup, which takes seconds with thousands of
//! chunks. Each such predicate therefore gets an implied one with a slightly earlier constant. That stays valid
//! while time advances. A plan records when it was derived, and [`super::stale_plans`] replaces it if `now()` is much earlier.
//!
//! Predicates are added when the planner opens a hypertable, so this covers every query level, views and inlined functions.

use super::definition::Definition;
use super::earliest::{DAY, MAX_CLOCK_STEP, MINUTE, clock, earliest};
use super::key::Kind;
use crate::pg::catalog::{RelKind, operators, types};
use crate::pg::node::build::{self, Strategy};
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, comparison, copy_with, field, nodes, set};
use crate::pg::pg_sys::{Oid, PlannedStmt, PlannerInfo, Query, RelOptInfo};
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

/// Adds the implied predicates of a partitioned table.
///
/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add_constants(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let is_time = |node| is_time_column(root.query(), rel.index(), node);
    if rel.is_base() {
        root.add_implied_conditions(&|condition| Vec::from_iter(implied_bound(condition, is_time)));
    } else {
        add_to_union(root, rel, is_time);
    }
}

/// A branch of UNION ALL is about to inherit the restrictions of the union.
fn add_to_union(root: Planner, branch: PlannerRel, is_time: impl Fn(NodeRef) -> bool) {
    let Some((union, link)) = root.append_parent(branch).filter(|(parent, _)| root.entry(*parent).is_subquery()) else {
        return;
    };
    let in_branch = |node: NodeRef| field!(link.translated_vars)?.member(node.as_var()?.varattno.into());
    for restriction in union.restrictions() {
        if let Some(bound) = implied_bound(restriction.condition(), |node| in_branch(node).is_some_and(&is_time))
            && !union.restrictions().iter().any(|known| known.condition().equals(bound))
        {
            set!(
                union,
                baserestrictinfo = nodes!(union.baserestrictinfo).append(copy_with!(restriction, clause = bound))
            );
        }
    }
}

/// `time >= constant`, if a condition gives a time column a lower bound that advances with the clock.
pub fn implied_bound(condition: NodeRef, is_time: impl Fn(NodeRef) -> bool) -> Option<NodeRef> {
    let operation = condition.as_op()?;
    let [left, right] = operation.operands()?;
    if left.as_const().is_some() || right.as_const().is_some() {
        return None;
    }
    let is_first = is_time(left);
    if !is_first && !is_time(right) {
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

/// Whether an expression is the time column of a hypertable with this range table index.
pub fn is_time_column(query: Ref<Query>, index: i32, node: NodeRef) -> bool {
    let column = node.as_var().filter(|column| column.varlevelsup == 0 && column.varno == index);
    let entry = query.entry(index).filter(|entry| entry.relation_kind() == RelKind::PARTITIONED_TABLE);
    column.zip(entry).is_some_and(|(column, entry)| {
        let table = OpenRel::table(entry.relid, LockMode::NoLock);
        Definition::of(table.rel()).is_some_and(|found| found.column.number == column.varattno)
    })
}
