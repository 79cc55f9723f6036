//! `time_bucket_gapfill`, `locf` and `interpolate` (docs/gapfill.md).
//!
//! The three functions are markers. Before planning, a query that groups by the first is rewritten into four nested queries:
//!
//! 1. `aggregated`: the original FROM, WHERE, GROUP BY and HAVING with `time_bucket`, so that vectorization and pushdown apply.
//! 2. `neighbors`: window functions add the adjacent buckets of each row's series, and the `prev` and `next` lookups run.
//! 3. `filled`: a set-returning function repeats each row for the missing buckets after it, and the first row for those before it too.
//! 4. The original select list, windows, DISTINCT, ORDER BY and LIMIT, with null aggregates in the repeated rows.
//!
//! The planner thus knows which predicates it may push below the fill, and no executor node is needed.

mod bounds;
mod inlining;
mod interpolate;
mod layer;
mod marker;
mod rewrite;
mod series;

pub use inlining::prevents_inlining;

use crate::pg::compat::walk_unguarded;
use crate::pg::error::OrRaise;
use crate::pg::node::{NodeRef, Ref};
use crate::pg::{catalog, reserve, stack};
use marker::Marker;
use pgrx::pg_guard;
use pgrx::pg_sys::{FuncExpr, Node, NodeTag, Query, RTEKind, RangeTblEntry};
use std::ffi::c_void;

pgrx::extension_sql_file!("schema.sql", name = "gapfill", requires = ["time_bucket"]);

/// Whether a statement may group by `time_bucket_gapfill`. Every statement asks, so most are decided by their flags and range tables.
///
/// # Safety
/// `query` must be well-formed. No caller may own anything.
pub unsafe fn may_concern(query: *mut Query) -> bool {
    // SAFETY: a range table holds range table entries, and those of subqueries have a query.
    unsafe {
        if !(*query).groupClause.is_null() || (*query).hasSubLinks || !(*query).cteList.is_null() {
            return walk_unguarded(query.cast(), find_marker);
        }
        let Some(entries) = (*query).rtable.as_ref() else { return false };
        (0..entries.length as usize).any(|index| {
            let entry = (*entries.elements.add(index)).ptr_value.cast::<RangeTblEntry>();
            match (*entry).rtekind {
                // `rewrite` then reports the depth.
                RTEKind::RTE_SUBQUERY => stack::is_too_deep() || may_concern((*entry).subquery),
                RTEKind::RTE_FUNCTION => walk_unguarded((*entry).functions.cast(), find_marker),
                _ => false,
            }
        })
    }
}

unsafe extern "C-unwind" fn find_marker(node: *mut Node, _: *mut c_void) -> bool {
    // SAFETY: the walker passes null or a well-formed node.
    let Some(node) = (unsafe { NodeRef::new(node) }) else { return false };
    let is_candidate = match node.tag() {
        NodeTag::T_Var | NodeTag::T_Const => return false,
        // SAFETY: the tag proves the type.
        NodeTag::T_Query => return stack::is_too_deep() || unsafe { may_concern(node.raw()) },
        NodeTag::T_RangeTblFunction => node.cast().and_then(inlining::called).is_some(),
        _ => node.cast::<FuncExpr>().is_some_and(|call| !call.funcretset && !catalog::is_builtin(call.funcid)),
    };
    // SAFETY: the node comes from a handle, and this frame owns nothing.
    unsafe {
        if is_candidate {
            reserve::hold();
            reserve::require();
        }
        is_candidate && needs_rewrite(node.raw()) || walk_unguarded(node.raw(), find_marker)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn needs_rewrite(node: *mut Node) -> bool {
    // SAFETY: `find_marker` passes a handle's node.
    let node = unsafe { Ref::of(node) }.node();
    node.cast().and_then(inlining::called).is_some_and(|call| inlining::is_unexamined(call.funcid))
        || Marker::of(node) == Some(Marker::Bucket)
}

/// Rewrites every query of a statement that groups by `time_bucket_gapfill`.
///
/// # Safety
/// `statement` must be the planner's argument.
#[pg_guard]
pub unsafe extern "C-unwind" fn rewrite(statement: *mut Query) {
    // SAFETY: the planner may modify its query.
    let statement = unsafe { Ref::of(statement) };
    inlining::examine_functions(statement);
    // Subqueries come first, because rewriting a query copies them.
    statement.levels().into_iter().rev().try_for_each(rewrite::apply).or_raise();
}
