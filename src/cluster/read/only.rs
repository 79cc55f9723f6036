//! `ONLY` before a distributed table, which has no rows of its own, on any node.
//!
//! On a node that has no partition of the table PostgreSQL's planner forgets whether ONLY was there. So it is noted before, as a table of which only
//! what is here is meant. So are the tables of queries by which foreign keys are checked.

use super::beside;
use crate::cluster::definition::Distribution;
use crate::cluster::{map, part};
use crate::pg::compat::pointers;
use pgrx::pg_guard;
use pgrx::pg_sys::*;
use std::ffi::{CStr, CString, c_char, c_void};

/// Notes ONLY in a statement, on a server that is part of a cluster.
///
/// # Safety
/// `query` must be a valid statement with this text or none, that is about to be planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn note(query: *mut Query, text: *const c_char) {
    // SAFETY: the caller's promise.
    unsafe {
        if let Ok(Some(map)) = map::current() {
            let alias = CString::new(part::alias(map.version, 0)).unwrap_or_default();
            visit(query.cast(), alias.as_ptr().cast_mut().cast());
            if is_check_of_foreign_key(text) {
                for entry in pointers::<RangeTblEntry>((*query).rtable) {
                    (*(*entry).eref).aliasname = pstrdup(part::HERE.as_ptr());
                }
            }
        }
    }
}

/// Rows that refer to each other lie together, and each node sees to its own. It could not see what the transaction has written on others.
///
/// # Safety
/// `text` must be null or terminated.
unsafe fn is_check_of_foreign_key(text: *const c_char) -> bool {
    // SAFETY: the caller's promise.
    let text = unsafe { (InNoForceRLSOperation() && !text.is_null()).then(|| CStr::from_ptr(text).to_bytes()) };
    text.is_some_and(|text| text.starts_with(b"SELECT 1 FROM ") && text.ends_with(b" FOR KEY SHARE OF x"))
}

#[pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, alias: *mut c_void) -> bool {
    // SAFETY: called with parts of a statement and the alias.
    unsafe {
        if node.is_null() {
            return false;
        }
        match (*node).type_ {
            NodeTag::T_RangeTblEntry => {
                let entry = &mut *node.cast::<RangeTblEntry>();
                let only = entry.rtekind == RTEKind::RTE_RELATION
                    && entry.relkind as u8 == RELKIND_PARTITIONED_TABLE
                    && !entry.inh
                    && !entry.eref.is_null();
                if only && matches!(Distribution::of(entry.relid), Some(Distribution::Hash { .. })) {
                    (*entry.eref).aliasname = pstrdup(alias.cast());
                }
                false
            }
            NodeTag::T_Query => {
                beside::note(node.cast(), alias.cast());
                query_tree_walker(node.cast(), Some(visit), alias, QTW_EXAMINE_RTES_BEFORE as i32)
            }
            _ => expression_tree_walker(node, Some(visit), alias),
        }
    }
}
