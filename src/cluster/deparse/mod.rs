//! Turns statements into SQL that means the same on every node.
//!
//! PostgreSQL's deparser is written for rules and views: it expects a tree that the rewriter has not touched, and a reader with the
//! author's `search_path`. Neither holds for a shipped statement, so the tree is adapted first.
//!
//! - [`assignments`] undoes what the rewriter does to SET lists.
//! - [`operators`] makes operators explicit where the syntax cannot name their schema.

pub mod assignments;
pub mod operators;

use crate::pg::compat::pointers;
use crate::pg::node::NodeRef;
use crate::pg::server;
use pgrx::pg_sys::{self, CmdType, MergeAction, Query};
use std::ffi::CStr;

/// The SQL of a statement. [`operators::unshippable`] must have found nothing in it.
///
/// # Safety
/// `query` must be a rewritten, unplanned statement whose tables are locked.
pub unsafe fn statement(query: *mut Query) -> String {
    // SAFETY: `qualify` copies the query with its ON CONFLICT clause and MERGE actions, so the lists are replaced in the copy only.
    unsafe {
        let query = &mut *NodeRef::new(query).map_or(query, |query| operators::qualify(query).raw());
        if query.commandType == CmdType::CMD_UPDATE {
            query.targetList = assignments::restore(NodeRef::members(query.targetList));
        }
        if let Some(conflict) = query.onConflict.as_mut() {
            conflict.onConflictSet = assignments::restore(NodeRef::members(conflict.onConflictSet));
        }
        for action in pointers::<MergeAction>(query.mergeActionList) {
            (*action).targetList = assignments::restore(NodeRef::members((*action).targetList));
        }
        server::with_portable_settings(|| {
            CStr::from_ptr(pg_sys::pg_get_querydef(query, false)).to_string_lossy().into_owned()
        })
    }
}
