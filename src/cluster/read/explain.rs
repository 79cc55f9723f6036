//! What EXPLAIN says of the scan of a distributed table.

use super::{analyzed, node};
use crate::cluster::map;
use crate::pg::error::OrRaise;
use pgrx::pg_guard;
use pgrx::pg_sys::*;
use std::ffi::CString;

const HERE: &str = "Plan Here";

#[pg_guard]
pub unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, _ancestors: *mut List, out: *mut ExplainState) {
    let Some(map) = map::current().or_raise() else { return };
    // SAFETY: core's arguments; no row is being fetched meanwhile.
    unsafe {
        let state = node::state(node);
        let holders = node::holders(node, state, &map, state.is_key_known(node));
        let others = holders.iter().filter(|id| **id != map.me).map(|id| id.to_string());
        property("Nodes", &others.collect::<Vec<_>>().join(", "), out);
        property("Remote Statement", &state.request.text(map.version, false), out);
        for (id, plan) in state.explained() {
            analyzed::show(&if *id == map.me { HERE.into() } else { format!("Plan on Node {id}") }, plan, out);
        }
        // The plan would depend on values of parameters, which are not there yet.
        if !(*out).analyze && state.request.is_for_all && holders.contains(&map.me) && state.parameters.is_empty() {
            let plan = node::here(node, state, &map).explain(state.request.reader, (*out).costs);
            analyzed::show(HERE, &plan.or_raise(), out);
        }
    }
}

/// Writes a name and a text.
///
/// # Safety
/// `out` must be valid.
pub unsafe fn property(name: &str, text: &str, out: *mut ExplainState) {
    if let (Ok(name), Ok(text)) = (CString::new(name), CString::new(text)) {
        // SAFETY: terminated strings, which are copied.
        unsafe { ExplainPropertyText(name.as_ptr(), text.as_ptr(), out) };
    }
}
