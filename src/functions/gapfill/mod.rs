//! `time_bucket_gapfill`, `locf` and `interpolate` (docs/guides/gapfill.md).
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
pub mod rewrite;
mod series;

pub use inlining::prevents_inlining;

use crate::pg::catalog;
use crate::pg::compat::{group_expressions, walk_unguarded};
use crate::pg::error::OrRaise;
use crate::pg::memory::{reserve, stack};
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::{FuncExpr, List, Node, NodeTag, Query, RTEKind, RangeTblEntry, TargetEntry};
use marker::Marker;
use pgrx::pg_guard;
use std::ffi::c_void;
use std::ptr::null_mut;

pgrx::extension_sql_file!("schema.sql", name = "gapfill", requires = ["time_bucket"]);

/// Whether a statement may group by `time_bucket_gapfill`. Every statement asks, so most are decided by their flags and range tables.
///
/// # Safety
/// `query` must be well-formed. No caller may own anything.
pub unsafe fn may_concern(query: *mut Query) -> bool {
    // SAFETY: the lists hold target entries and range table entries, and the entry of a subquery has a query.
    unsafe {
        if (*query).hasSubLinks || !(*query).cteList.is_null() {
            return walk_unguarded(query.cast(), find_marker);
        }
        let is_marked_key =
            |target: *mut TargetEntry| (*target).ressortgroupref != 0 && find_marker((*target).expr.cast(), null_mut());
        if !(*query).groupClause.is_null() && any_member((*query).targetList, is_marked_key) {
            return true;
        }
        any_member((*query).rtable, |entry: *mut RangeTblEntry| match (*entry).rtekind {
            RTEKind::RTE_RELATION => false,
            // `rewrite` then reports the depth.
            RTEKind::RTE_SUBQUERY => stack::is_too_deep() || may_concern((*entry).subquery),
            RTEKind::RTE_FUNCTION => walk_unguarded((*entry).functions.cast(), find_marker),
            _ => group_expressions(Ref::of(entry)).is_some_and(|keys| walk_unguarded(keys.raw().cast(), find_marker)),
        })
    }
}

/// Tests the members of a list without allocating.
///
/// # Safety
/// `list` must be null or a list of pointers.
unsafe fn any_member<T>(list: *mut List, test: impl Fn(*mut T) -> bool) -> bool {
    // SAFETY: the indexes are within the list's length.
    !list.is_null()
        && unsafe { (0..(*list).length as usize).any(|index| test((*(*list).elements.add(index)).ptr_value.cast())) }
}

unsafe extern "C-unwind" fn find_marker(node: *mut Node, _: *mut c_void) -> bool {
    // SAFETY: the walker passes null or a well-formed node.
    let Some(node) = (unsafe { NodeRef::new(node) }) else { return false };
    let is_candidate = match node.tag() {
        NodeTag::T_Var | NodeTag::T_Const => return false,
        // SAFETY: the tag proves the type.
        NodeTag::T_Query => return stack::is_too_deep() || unsafe { may_concern(node.raw()) },
        NodeTag::T_RangeTblFunction => node.cast().and_then(inlining::called).is_some(),
        NodeTag::T_FuncExpr => {
            node.cast::<FuncExpr>().is_some_and(|call| !call.funcretset && !catalog::is_builtin(call.funcid))
        }
        _ => false,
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
