//! Decides whether a statement on heaps with a columnstore index keeps the plan that PostgreSQL makes without Orochi.
//!
//! A plan that follows indexes or stops early is *lazy*: its work shrinks with the rows that it finds. A vectorized plan reads its tables
//! however few rows match. So Orochi's plan replaces a lazy one only if it is cheaper than the [least](least_cost) that the lazy one can
//! cost, with [lookups](crate::execution::lookup_cost) at a discount. Planning counts too, so a short statement is planned only once.

mod index_scans;
mod least_cost;

use super::alternatives::{self, total_cost};
use super::early_stop::Reader;
use crate::columnstore::am;
use crate::execution::lookup_cost::{self, PLANNING_COST};
use crate::execution::settings;
use crate::pg::node::Ref;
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

/// What a statement's tables show about columnstore indexes before it is planned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub enum Indexing {
    Absent,
    /// Partitions or children may have their own. A table can have thousands, so the planner finds out for those that it opens.
    Unknown,
    Present,
}

thread_local! {
    static INDEXING: CatalogCache<Indexing> = const { CatalogCache::for_relations() };
}

/// For a locked table. Every statement asks, so only the first lookup has a guard.
#[inline]
fn table_indexing(table: Oid) -> Indexing {
    CatalogCache::peek(&INDEXING, table).unwrap_or_else(|| look_up_indexing(table))
}

#[pg_guard]
extern "C-unwind" fn look_up_indexing(table: Oid) -> Indexing {
    CatalogCache::get(&INDEXING, table, || match OpenRel::locked(table) {
        Some(table) if am::is_indexed(table.rel()) => Indexing::Present,
        Some(table) if table.rel().has_children() => Indexing::Unknown,
        _ => Indexing::Absent,
    })
}

#[inline]
fn level_indexing(level: Ref<Query>) -> Indexing {
    level.entries().filter_map(|entry| entry.relation()).map(table_indexing).fold(Indexing::Absent, Ord::max)
}

#[pg_guard]
unsafe extern "C-unwind" fn nested_indexing(statement: *mut Query) -> Indexing {
    // SAFETY: the pointer comes from a handle.
    let statement = unsafe { Ref::of(statement) };
    let mut found = Indexing::Absent;
    statement.node().contains(&mut |node| {
        found = found.max(node.as_query().map_or(Indexing::Absent, level_indexing));
        found == Indexing::Present
    });
    // A subplan on a columnar or distributed table is slow however cheap it looks, so such a statement needs its other forms.
    if found != Indexing::Absent && alternatives::reads_expensive_tables(statement) {
        return Indexing::Absent;
    }
    found
}

/// Indexes count as absent where PostgreSQL's plan is no candidate. Its frames own nothing.
#[inline]
pub fn indexing(statement: Ref<Query>) -> Indexing {
    let is_nested =
        statement.hasSubLinks || !statement.cteList.is_null() || statement.entries().any(|entry| entry.is_subquery());
    let found = if is_nested {
        // SAFETY: the pointer comes from a handle.
        unsafe { nested_indexing(statement.raw()) }
    } else if statement.is_select() && statement.rowMarks.is_null() {
        level_indexing(statement)
    } else {
        // Writes and row locks never get a vectorized scan of their own level's tables.
        Indexing::Absent
    };
    let has_choice = || settings::enable_columnar_scan() && !settings::enable_heap_scan();
    if found != Indexing::Absent && has_choice() { found } else { Indexing::Absent }
}

/// Whether an unplanned statement only lists rows in an order. SELECT INTO needs no LIMIT to take the first, but is pointless without an order.
#[inline]
pub fn lists_sorted_rows(statement: Ref<Query>) -> bool {
    let lists_rows = !statement.is_grouped() && !statement.hasWindowFuncs && statement.distinctClause.is_null();
    // Decorrelation has its own rule for these, because keeping a subplan can take quadratic time.
    let has_subqueries = statement.hasSubLinks || statement.entries().any(|entry| entry.lateral);
    !statement.sortClause.is_null() && lists_rows && !has_subqueries
}

/// Whether the reader may want only the first row of the plan.
#[inline]
pub fn may_stop_early(lists_sorted_rows: bool, native: Ref<PlannedStmt>, options: i32) -> bool {
    match Reader::of(native, options) {
        Reader::Complete => false,
        Reader::Unknown => lists_sorted_rows,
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
    if total_cost(native) < PLANNING_COST * tables as f64 {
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

fn is_lazy(plan: Ref<PlannedStmt>, least: f64) -> bool {
    least < LAZY_SHARE * total_cost(plan)
}
