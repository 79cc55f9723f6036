//! Subquery decorrelation: evaluates a subquery once for the distinct values of its outer columns, and joins the result.
//!
//! PostgreSQL evaluates `x < (SELECT avg(y) FROM t WHERE t.k <= o.k)` once per outer row. It is equivalent to a left join of `o`
//! with `SELECT d.k, avg(y) FROM (SELECT DISTINCT k FROM o) d, t WHERE t.k <= d.k GROUP BY d.k`, where `d` is the domain (Neumann
//! and Kemper, Unnesting Arbitrary Queries, 2015). Levels are rewritten from the outside in, so a nested subquery is by then
//! correlated only with the level around it (Neumann, Improving Unnesting of Complex Queries, 2025).
//!
//! [`sublinks`], [`grouping`] and [`lateral`] find subqueries and describe their [`site`]. [`rows`] and [`quantified`] reduce each kind to
//! aggregates or EXISTS. [`keys`] removes the correlation with the help of a [`domain`], and [`keyed`] and [`totals`] build the join.
//! [`safety`], [`exact`], [`guards`] and [`read_ahead`] prevent errors that PostgreSQL would not raise, and [`worst_case`] plans that
//! can be far slower.

mod branches;
mod domain;
mod estimate;
mod exact;
mod grouping;
mod guards;
mod keyed;
mod keys;
mod lateral;
mod level;
mod numbering;
mod quantified;
mod read_ahead;
mod rows;
mod safety;
mod set_returning;
mod site;
mod sublinks;
mod totals;
mod trees;
mod worst_case;

pub use estimate::{correct_groups, is_grouped, plan_as};
pub(super) use level::{rewritten, subquery_count};

use super::early_stop::Reader;
use super::lookups::Lookups;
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

/// How a statement runs as it was written.
pub(super) struct Baseline {
    pub reader: Reader,
    /// Whether its plan runs all subqueries before it returns a row.
    pub finishes_first: bool,
    /// Whether the values of its parameters are unknown.
    pub is_generic: bool,
    pub lookups: Lookups,
}

/// What replaces a subquery.
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// A lateral subquery, computed for each row that it is joined with.
    Lateral,
    /// The results for all keys. It has a domain only if it needs one.
    Grouped,
    /// The results for only those keys that pass the outer query's filters.
    Restricted,
}

/// The subqueries that are rewritten together. The benefit of one scope is independent of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// LATERAL subqueries in FROM that scan their tables.
    Lateral,
    /// Those that follow an index.
    LateralLookups,
    /// Correlated subquery expressions over tables without cheap lookups.
    Scans,
    /// Only the scalar aggregates among those.
    Aggregates,
    /// Subquery expressions that follow an index.
    Lookups,
    /// All other subquery expressions.
    Others,
    /// Set-returning functions in target lists.
    SetReturning,
}

impl Scope {
    pub fn forms(self) -> &'static [Form] {
        match self {
            Self::Scans | Self::Aggregates | Self::Lookups => &[Form::Lateral, Form::Grouped, Form::Restricted],
            Self::Lateral | Self::LateralLookups | Self::Others => &[Form::Grouped, Form::Restricted],
            Self::SetReturning => &[Form::Grouped],
        }
    }

    pub fn has_lookups(self) -> bool {
        matches!(self, Self::Lookups | Self::LateralLookups)
    }

    fn is_lateral(self) -> bool {
        matches!(self, Self::Lateral | Self::LateralLookups)
    }
}

/// Plans another form of a query; null if that fails. Errors are ignored, because the original has been planned: the planner may
/// have removed a subquery from it without evaluating its constants.
///
/// # Safety
/// The arguments must be those of `planner_hook`, with the query that [`rewritten`] made.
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
