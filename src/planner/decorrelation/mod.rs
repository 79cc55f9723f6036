//! Decorrelation of aggregate subqueries.
//!
//! PostgreSQL evaluates `x < (SELECT avg(y) FROM t WHERE t.k = o.k)` once per outer row. It is equivalent to a left
//! join of `o` with `SELECT k, avg(y) FROM t GROUP BY k` (Kim, On Optimizing an SQL-like Nested Query, 1982; Ganski and
//! Wong, 1987, for the outer join and the COUNT bug), and to a lateral join, which can be reordered and memoized. The
//! best form depends on the size of `o` and on indexes, so all are planned and the cheapest is used.

mod estimate;
mod keyed;
mod lateral;
mod level;
mod restriction;
mod rewrite;
mod safety;
mod set_returning;
mod sublinks;
mod subquery;

pub use estimate::{correct_groups, is_grouped, plan_as};
pub use level::{REWRITES, rewritten};
pub use rewrite::{alternative, has_any};

use crate::columnar::am;
use crate::execution::heap_planning::is_scanned_in_batches;
use crate::pg::catalog::{label, unsharded};
use crate::pg::node::{Command, Ref};
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Oid, PlannedStmt, Query};
use crate::pg::transaction::state;
use crate::pg::transaction::subtransaction::attempt;
use crate::pg::{OpenRel, compat};
use pgrx::pg_guard;
use std::ffi::c_char;

/// Whether a query may have subqueries or set-returning functions. Checks only its top level.
///
/// # Safety
/// `query` must be a valid query.
pub unsafe fn may_have(query: *mut Query) -> bool {
    // SAFETY: the query is well-formed, and the handle does not outlive the call.
    let query = unsafe { Ref::of(query) };
    query.command() != Command::Utility
        && (query.hasSubLinks
            || query.hasTargetSRFs
            || !query.cteList.is_null()
            || query.entries().any(|entry| entry.is_subquery()))
}

/// What replaces a subquery.
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// A lateral subquery, computed for each row that it is joined with.
    Lateral,
    /// The groups of all keys.
    Grouped,
    /// The groups of only those keys that pass the filters of one outer table.
    Restricted,
}

/// Plans another form of a query; null if that fails. Errors are ignored, because the original has been planned: the planner may
/// have removed a subquery from it without evaluating its constants.
///
/// # Safety
/// The arguments must be those of `planner_hook`, with the query that [`alternative`] made.
#[pg_guard]
pub unsafe extern "C-unwind" fn plan(
    planner: Planner,
    query: *mut Query,
    form: Option<&Form>,
    text: *const c_char,
    options: i32,
    parameters: pg_sys::ParamListInfo,
) -> *mut PlannedStmt {
    // No subtransaction can begin in parallel mode.
    if state::in_parallel_mode() {
        return std::ptr::null_mut();
    }
    plan_as(form.copied());
    // SAFETY: the planner gets the hook's arguments with an equivalent query, and the closure owns nothing.
    let planned = attempt(|| unsafe { pg_guard_ffi_boundary(|| planner(query, text, options, parameters)) });
    plan_as(None);
    planned.unwrap_or(std::ptr::null_mut())
}

/// The signature of `planner_hook`.
pub type Planner =
    unsafe extern "C-unwind" fn(*mut Query, *const c_char, i32, pg_sys::ParamListInfo) -> *mut PlannedStmt;

/// Whether a plan is cheaper than another of the same query.
///
/// # Safety
/// Both must be plans.
pub unsafe fn is_cheaper(a: *mut PlannedStmt, b: *mut PlannedStmt) -> bool {
    // SAFETY: a statement that the planner has returned has a plan tree.
    let cost = |plan: *mut PlannedStmt| unsafe {
        let top = (*plan).planTree;
        (compat::disabled_nodes(top), (*top).total_cost)
    };
    cost(a) < cost(b)
}

/// Whether one scan of a locked table may cost less than a lookup per outer row.
fn may_prefer_scans(relation: Oid) -> bool {
    has_expensive_lookups(relation) || is_scanned_in_batches(relation)
}

/// Whether a locked table is columnar or may be on other nodes, so that a lookup per outer row is slow.
pub fn has_expensive_lookups(relation: Oid) -> bool {
    let distributed = |open: &OpenRel| {
        open.rel().is_partitioned() && label::get(relation, 0, label::DISTRIBUTED).is_some()
            || unsharded::is_remote(relation)
    };
    OpenRel::locked(relation).is_some_and(|open| am::is_columnar(open.rel()) || distributed(&open))
}
