//! Decides whether a statement on heaps with a columnstore index keeps the plan that PostgreSQL makes without Orochi.
//!
//! A plan that follows indexes or stops early is *lazy*: its work shrinks with the rows that it finds. A vectorized plan reads its tables
//! however few rows match. So Orochi's plan replaces a lazy one only if it is cheaper than the [least](least_cost) that the lazy one can
//! cost, with [lookups](crate::execution::lookup_cost) at a discount. Planning counts too, so a short statement is planned only once.

mod index_scans;
mod least_cost;

use super::early_stop::Reader;
use crate::columnstore::am;
use crate::execution::lookup_cost::{self, PLANNING_COST};
use crate::execution::settings;
use crate::pg::node::{Ref, field};
use crate::pg::pg_sys::{Oid, PlannedStmt, Query};
use crate::pg::session_state::CatalogCache;
use crate::pg::{OpenRel, compat};
use least_cost::least_cost;
use pgrx::pg_guard;

/// A plan that can cost less than this share of its estimate is lazy.
const LAZY_SHARE: f64 = 0.9;
/// Index entries are counted until they are worth this share of the cost that they have to justify. The estimate is trusted beyond
/// that, so the margin on lookups limits the loss to a factor of two.
const COUNTED_SHARE: f64 = 0.25;

thread_local! {
    static IS_INDEXED: CatalogCache<bool> = const { CatalogCache::for_relations() };
}

/// Whether a locked table has a columnstore index. Every statement asks, so only the first lookup has a guard.
#[inline]
fn is_indexed(table: Oid) -> bool {
    CatalogCache::peek(&IS_INDEXED, table).unwrap_or_else(|| look_up_index(table))
}

#[pg_guard]
extern "C-unwind" fn look_up_index(table: Oid) -> bool {
    CatalogCache::get(&IS_INDEXED, table, || OpenRel::locked(table).is_some_and(|table| am::is_indexed(table.rel())))
}

#[inline]
fn has_indexed_table(level: Ref<Query>) -> bool {
    level.entries().filter_map(|entry| entry.relation()).any(is_indexed)
}

#[pg_guard]
unsafe extern "C-unwind" fn has_indexed_level(statement: *mut Query) -> bool {
    // SAFETY: the pointer comes from a handle.
    let statement = unsafe { Ref::of(statement) };
    statement.node().contains(&mut |node| node.as_query().is_some_and(has_indexed_table))
}

/// Whether a statement is first planned without Orochi's paths for heaps. Its frames own nothing.
#[inline]
pub fn is_needed(statement: Ref<Query>) -> bool {
    let is_nested =
        statement.hasSubLinks || !statement.cteList.is_null() || statement.entries().any(|entry| entry.is_subquery());
    let is_indexed = if is_nested {
        // SAFETY: the pointer comes from a handle.
        unsafe { has_indexed_level(statement.raw()) }
    } else {
        // Writes and row locks never get a vectorized scan of their own level's tables.
        statement.is_select() && statement.rowMarks.is_null() && has_indexed_table(statement)
    };
    is_indexed && settings::enable_columnar_scan() && !settings::enable_heap_scan()
}

/// Whether the reader may want only the first row of the plan. SELECT INTO needs no LIMIT for that, but is pointless without an order.
#[inline]
pub fn may_stop_early(statement: Ref<Query>, native: Ref<PlannedStmt>, options: i32) -> bool {
    let lists_rows = !statement.is_grouped() && !statement.hasWindowFuncs && statement.distinctClause.is_null();
    // Decorrelation has its own rule for these, because keeping a subplan can take quadratic time.
    let has_subqueries = statement.hasSubLinks || statement.entries().any(|entry| entry.lateral);
    match Reader::of(native, options) {
        Reader::Complete => false,
        Reader::Unknown => !statement.sortClause.is_null() && lists_rows && !has_subqueries,
        Reader::Cursor => true,
    }
}

/// Whether another plan could repay its planning.
///
/// # Safety
/// `native` must be a finished plan, whose locks are held.
#[pg_guard]
pub unsafe extern "C-unwind" fn may_be_improved(native: *mut PlannedStmt, stops_early: bool) -> bool {
    // SAFETY: a finished plan is well-formed, and is only read.
    let native = unsafe { Ref::of(native) };
    let tables = native.entries().filter(|entry| entry.is_relation()).count();
    if planned_cost(native) < PLANNING_COST * tables as f64 {
        return false;
    }
    let negligible = lookup_cost::negligible(tables);
    let estimated = least_cost(native, stops_early, 0.0);
    !is_lazy(native, estimated) || estimated > negligible && least_cost(native, stops_early, negligible) >= negligible
}

/// Whether Orochi's plan of a statement replaces PostgreSQL's.
///
/// # Safety
/// Both must be finished plans, whose locks are held.
#[pg_guard]
pub unsafe extern "C-unwind" fn is_replaced_by(
    native: *mut PlannedStmt,
    own: *mut PlannedStmt,
    stops_early: bool,
) -> bool {
    // SAFETY: finished plans are well-formed and have a top node. They are only read.
    let (native, own, avoids_disabled_node) = unsafe {
        let avoids_disabled_node = compat::disabled_nodes((*own).planTree) < compat::disabled_nodes((*native).planTree);
        (Ref::of(native), Ref::of(own), avoids_disabled_node)
    };
    // The planner has compared Orochi's paths with PostgreSQL's eager ones already.
    if avoids_disabled_node || !is_lazy(native, least_cost(native, stops_early, 0.0)) {
        return true;
    }
    let cost = least_cost(own, stops_early, 0.0);
    cost < least_cost(native, stops_early, cost * COUNTED_SHARE)
}

fn planned_cost(plan: Ref<PlannedStmt>) -> f64 {
    field!(plan.planTree).map_or(0.0, |top| top.total_cost)
}

fn is_lazy(plan: Ref<PlannedStmt>, least: f64) -> bool {
    least < LAZY_SHARE * planned_cost(plan)
}
