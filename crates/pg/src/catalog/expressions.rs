//! Expressions in the catalog that a statement evaluates although its tree does not show them.

use super::with_row;
use crate::Rel;
use crate::node::NodeRef;
use crate::pg_sys::{self, Oid, SysCacheIdentifier};
use crate::types::varlena;
use std::ffi::CString;

/// The list of a function's default arguments.
pub fn default_arguments(function: Oid) -> Option<NodeRef> {
    function_tree(function, pg_sys::Anum_pg_proc_proargdefaults)
}

/// The statements of a function that is defined with RETURN or BEGIN ATOMIC.
pub fn standard_body(function: Oid) -> Option<NodeRef> {
    function_tree(function, pg_sys::Anum_pg_proc_prosqlbody)
}

/// The source text of a function, in the database's encoding.
pub fn function_source(function: Oid) -> CString {
    with_row(SysCacheIdentifier::PROCOID, function, |column| {
        // SAFETY: the column is NOT NULL and of type text, and is copied while its row is pinned.
        CString::new(unsafe { varlena::bytes(column(pg_sys::Anum_pg_proc_prosrc)) }).unwrap_or_default()
    })
}

fn function_tree(function: Oid, number: u32) -> Option<NodeRef> {
    with_row(SysCacheIdentifier::PROCOID, function, |column| {
        let text = Some(column(number)).filter(|text| !text.is_null())?;
        // SAFETY: both callers name a column of type pg_node_tree.
        unsafe { NodeRef::new(pg_sys::stringToNode(pg_sys::text_to_cstring(text.cast_mut_ptr()))) }
    })
}

pub fn table_checks(table: Rel) -> Vec<NodeRef> {
    // SAFETY: the table is open, and its descriptor has `num_check` serialized expressions.
    unsafe {
        let Some(all) = (*table.desc()).constr.as_ref() else { return Vec::new() };
        (0..all.num_check.into())
            .filter_map(|index| NodeRef::new(pg_sys::stringToNode((*all.check.add(index)).ccbin)))
            .collect()
    }
}
