//! Reports in EXPLAIN why a node's parent is not vectorized.
//!
//! The reason is derived from the finished plan, so nothing is recorded during planning.

use super::batch_node;
use super::batch_path::can_project;
use crate::execution::settings;
use crate::pg::compat::{list, pointers};
use crate::pg::pg_sys::*;
use std::ffi::CString;

/// What is said where nothing kept ours from being taken.
pub const COSTS_MORE: &str = "PostgreSQL's node costs less";

const SET_OPERATION: &str = "a set operation that is cheap or cannot be hashed";
const SWITCHED_OFF: &str = "orochi.enable_vectorized_execution is off";
/// What is said of a node that has only rows to give.
const NO_BATCHES: &str = "a subquery, a volatile function, a whole row or a system column";

/// Says with VERBOSE why the node's rows are not asked for in batches, where one of PostgreSQL's nodes joins or aggregates them.
///
/// # Safety
/// Arguments as core passes them to `ExplainCustomScan`; the node must be ours. `groups`: it gives groups, which are always rows.
pub unsafe fn explain(node: *mut CustomScanState, ancestors: *mut List, out: *mut ExplainState, groups: bool) {
    // SAFETY: the caller's promise.
    unsafe {
        if !(*out).verbose {
            return;
        }
        let reason = reason((*node).ss.ps.plan, &pointers::<Plan>(ancestors), (*out).pstmt, groups);
        if let Some(text) = reason.and_then(|reason| CString::new(reason).ok()) {
            ExplainPropertyText(c"Not Vectorized".as_ptr(), text.as_ptr(), out);
        }
    }
}

/// # Safety
/// Plans from a node to the top of the finished plan; here and below each node has the type that its tag says.
unsafe fn reason(
    plan: *mut Plan,
    ancestors: &[*mut Plan],
    statement: *mut PlannedStmt,
    groups: bool,
) -> Option<&'static str> {
    // SAFETY: the caller's promise.
    unsafe {
        let rows_only = !groups && !can_be_batches(plan);
        let mut found = None;
        for (number, above) in ancestors.iter().enumerate() {
            let reason = match (**above).type_ {
                NodeTag::T_Sort | NodeTag::T_IncrementalSort
                    if !groups
                        && found.is_none()
                        && let Some(reason) = of_sort(ancestors.get(number + 1)) =>
                {
                    reason
                }
                NodeTag::T_SetOp => SET_OPERATION,
                // Rows pass through these as they are.
                NodeTag::T_Sort | NodeTag::T_IncrementalSort | NodeTag::T_Material | NodeTag::T_Memoize => continue,
                NodeTag::T_Hash | NodeTag::T_Gather | NodeTag::T_GatherMerge => continue,
                NodeTag::T_Append | NodeTag::T_MergeAppend | NodeTag::T_SubqueryScan => continue,
                // One of ours, which takes batches if there are any.
                NodeTag::T_CustomScan if number == 0 && rows_only => return Some(NO_BATCHES),
                NodeTag::T_NestLoop | NodeTag::T_MergeJoin | NodeTag::T_HashJoin if groups => continue,
                _ => match batch_node::why_instead(*above, statement) {
                    Some(reason) => reason,
                    None => return found,
                },
            };
            let own = if settings::enable_vectorized_execution() { None } else { Some(SWITCHED_OFF) };
            let own = own.or_else(|| (rows_only && reason == COSTS_MORE).then_some(NO_BATCHES));
            // What stands above a node of PostgreSQL's may lack more than that costs.
            found = Some(own.unwrap_or(reason));
            if found != Some(COSTS_MORE) || (**above).type_ == NodeTag::T_Agg {
                return found;
            }
        }
        found
    }
}

/// Whether what a node filters by and puts out can be evaluated for batches.
///
/// # Safety
/// As for [`reason`].
unsafe fn can_be_batches(plan: *mut Plan) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let entries = pointers::<TargetEntry>((*plan).targetlist).into_iter();
        can_project((*plan).qual) && can_project(list(entries.map(|entry| (*entry).expr)))
    }
}

/// The reason for a Sort below this node. `None` if it only serves a node that has a reason of its own.
///
/// # Safety
/// `parent` must be a node of a finished plan.
unsafe fn of_sort(parent: Option<&*mut Plan>) -> Option<&'static str> {
    let Some(&parent) = parent else { return Some(COSTS_MORE) };
    // SAFETY: the cast follows a check of the tag, and the expressions of a Limit are null or nodes.
    unsafe {
        match (*parent).type_ {
            NodeTag::T_LockRows => Some("the statement locks or modifies rows"),
            NodeTag::T_Limit => {
                let limit = &*parent.cast::<Limit>();
                let is_constant = [limit.limitCount, limit.limitOffset]
                    .iter()
                    .all(|value| value.as_ref().is_none_or(|value| value.type_ == NodeTag::T_Const));
                Some(if is_constant { COSTS_MORE } else { "a LIMIT or OFFSET that is not constant" })
            }
            _ => None,
        }
    }
}
