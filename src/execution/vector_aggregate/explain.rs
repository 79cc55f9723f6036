//! EXPLAIN output of VectorAggregate.

use super::node;
use crate::execution::explain_fallback;
use crate::pg::compat::{explains_tables, pointers};
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::ffi::{CStr, CString};

#[pg_guard]
pub unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: core's arguments; nothing runs meanwhile.
    unsafe {
        let state = node::state(node);
        let scan = (*node).ss.ps.plan.cast::<CustomScan>();
        let entries = pointers::<TargetEntry>((*scan).custom_scan_tlist);
        let context = set_deparse_context_plan((*out).deparse_cxt, (*node).ss.ps.plan, ancestors);
        let verbose = explains_tables(out);
        let mut keys = std::ptr::null_mut();
        for entry in state.keys.iter().filter_map(|key| entries.get(*key)) {
            keys = lappend(keys, deparse_expression((**entry).expr.cast(), context, verbose, false).cast());
        }
        if !keys.is_null() {
            ExplainPropertyList(c"Group Key".as_ptr(), keys, out);
        }
        if !state.sets.is_empty() {
            let sets = state.sets.iter().map(|set| {
                let name = |key: &usize| {
                    state.keys.get(*key).and_then(|key| entries.get(*key)).map(|entry| {
                        // SAFETY: the entry is one of the plan's.
                        CStr::from_ptr(deparse_expression((**entry).expr.cast(), context, verbose, false))
                            .to_string_lossy()
                    })
                };
                format!("({})", set.iter().filter_map(name).collect::<Vec<_>>().join(", "))
            });
            if let Ok(text) = CString::new(sets.collect::<Vec<_>>().join(", ")) {
                ExplainPropertyText(c"Grouping Sets".as_ptr(), text.as_ptr(), out);
            }
        }
        explain_fallback::explain(node, ancestors, out, true);
        if (*out).analyze && state.resources.peak > 0 {
            let kilobytes = state.resources.peak.div_ceil(1024) as i64;
            ExplainPropertyInteger(c"Peak Memory Usage".as_ptr(), c"kB".as_ptr(), kilobytes, out);
        }
        if (*out).analyze && state.resources.spilled_partitions > 0 {
            ExplainPropertyInteger(
                c"Batches".as_ptr(),
                std::ptr::null(),
                state.resources.spilled_partitions as i64 + 1,
                out,
            );
            let kilobytes = state.resources.spilled_bytes.div_ceil(1024) as i64;
            ExplainPropertyInteger(c"Disk Usage".as_ptr(), c"kB".as_ptr(), kilobytes, out);
        }
    }
}
