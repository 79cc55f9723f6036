//! Reads batches from the children of an Append (partitions or UNION ALL).
//!
//! The Append is not asked for rows, since it would return them one at a time. It only chooses the next child, so it
//! still controls pruning and the assignment of children to parallel workers.

use super::batch_node::Batch;
use super::batch_source::Source;
use super::custom_node;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{AppendState, NodeTag, PlanState};
use orochi_kernels::batch::Kind;

/// The node, if it is an Append whose nodes can be read one after the other.
///
/// # Safety
/// `node` must have begun.
pub unsafe fn append(node: *mut PlanState) -> Option<*mut AppendState> {
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        let state = node.cast::<AppendState>();
        let plain = (*node).type_ == NodeTag::T_AppendState
            && (*state).as_nasyncplans == 0
            && (*(*node).state).es_epq_active.is_null();
        plain.then_some(state)
    }
}

/// The next batch of the node that is being read, or of those behind it; `None` at the end.
///
/// # Safety
/// `state` must come from [`append`], and its rows not be asked for in any other way; `part` is nothing at first.
pub unsafe fn next(
    state: *mut AppendState,
    part: &mut Option<Box<Source>>,
    kinds: &[Option<Kind>],
) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let search = || loop {
            let source = match part {
                Some(source) => source,
                None if choose(state) => {
                    let child = *(*state).appendplans.add((*state).as_whichplan as usize);
                    part.insert(Box::new(Source::of_child(child, kinds.to_vec())))
                }
                None => return Ok(None),
            };
            match source.next()? {
                Some(batch) => return Ok(Some(batch)),
                None => *part = None,
            }
        };
        custom_node::instrumented(state.cast(), search, |batch| batch.rows.count())
    }
}

/// Has the Append choose the next of its nodes; false if there is none.
///
/// # Safety
/// As for [`next`].
unsafe fn choose(state: *mut AppendState) -> bool {
    // SAFETY: the caller's promise; this is what ExecAppend does.
    unsafe {
        let Some(choose) = (*state).choose_next_subplan else { return false };
        let found = (*state).as_nplans > 0 && pg_guard_ffi_boundary(|| choose(state));
        (*state).as_begun |= found;
        found
    }
}
