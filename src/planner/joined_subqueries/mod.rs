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
mod nodes;
mod restriction;
mod rewrite;
mod safety;
mod set_returning;
mod sublinks;
mod subquery;

pub use estimate::{correct_groups, is_grouped, plan_as};
pub use level::{REWRITES, rewritten};

use crate::columnar::am;
use crate::pg::catalog::label;
use crate::pg::catalog::unsharded;
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, CmdType, PlannedStmt, Query, RTEKind};
use crate::pg::transaction::subtransaction::attempt;
use crate::pg::{OpenRel, compat};

use pgrx::pg_guard;
use std::ffi::c_char;

/// Whether a query may have subqueries or set-returning functions; a quick look at its top.
///
/// # Safety
/// `query` must be a valid query.
pub unsafe fn may_have(query: *mut Query) -> bool {
    // SAFETY: the caller's promise; range tables hold their entries.
    unsafe {
        if (*query).commandType == CmdType::CMD_UTILITY {
            return false;
        }
        let entries = (*query).rtable;
        let nested = !entries.is_null()
            && (0..(*entries).length as usize).any(|i| {
                let entry = (*(*entries).elements.add(i)).ptr_value.cast::<pg_sys::RangeTblEntry>();
                (*entry).rtekind == RTEKind::RTE_SUBQUERY
            });
        (*query).hasSubLinks || (*query).hasTargetSRFs || nested || !(*query).cteList.is_null()
    }
}

/// What stands in the place of a subquery.
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// A lateral subquery, computed for each row that it is joined with.
    Lateral,
    /// The groups of all keys.
    Grouped,
    /// The groups of keys that the query around it may ask for, as far as one of its tables says which.
    Restricted,
}

/// Whether a query has correlated aggregates over columnar or distributed tables that can be joined.
///
/// # Safety
/// `query` must have been rewritten, but not yet planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn has_any(query: *mut Query) -> bool {
    // SAFETY: the caller's promise.
    unsafe { rewrite::has_any(query) }
}

/// A copy of a query whose correlated aggregates over columnar or distributed tables are joins of a form; null if that is the same as another form.
///
/// # Safety
/// As for [`has_any`].
#[pg_guard]
pub unsafe extern "C-unwind" fn alternative(query: *mut Query, form: Form) -> *mut Query {
    // SAFETY: the caller's promise.
    unsafe {
        let copy = pg_sys::copyObjectImpl(query.cast()).cast::<Query>();
        if rewrite::rewrite(copy, form) { copy } else { std::ptr::null_mut() }
    }
}

/// The plan of another form of a query, by the planner that comes next; null if there is none. An error in it is none of the query itself, which has been planned: the
/// planner may have seen that a subquery is not needed, and then never looks into it.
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
    // SAFETY: the caller's promise.
    unsafe {
        // While processes work together no subtransaction can begin.
        if pg_sys::IsInParallelMode() {
            return std::ptr::null_mut();
        }
        plan_as(form.copied());
        let planned = attempt(|| pg_guard_ffi_boundary(|| planner(query, text, options, parameters)));
        plan_as(None);
        planned.unwrap_or(std::ptr::null_mut())
    }
}

/// What plans a query.
pub type Planner =
    unsafe extern "C-unwind" fn(*mut Query, *const c_char, i32, pg_sys::ParamListInfo) -> *mut PlannedStmt;

/// Whether a plan is cheaper than another of the same query.
///
/// # Safety
/// Both must be plans.
pub unsafe fn is_cheaper(a: *mut PlannedStmt, b: *mut PlannedStmt) -> bool {
    // SAFETY: the caller's promise.
    let cost = |plan: *mut PlannedStmt| unsafe {
        let top = (*plan).planTree;
        (compat::disabled_nodes(top), (*top).total_cost)
    };
    cost(a) < cost(b)
}

/// Whether a relation, on which a lock has to be held, is a columnar table, or one that may lie on several nodes: to look into those again for each row takes long.
fn is_read_as_whole(relation: pg_sys::Oid) -> bool {
    let distributed = |open: &OpenRel| {
        open.rel().is_partitioned() && label::get(relation, 0, label::DISTRIBUTED).is_some()
            || unsharded::is_remote(relation)
    };
    OpenRel::locked(relation).is_some_and(|open| am::is_columnar(open.rel().raw()) || distributed(&open))
}
