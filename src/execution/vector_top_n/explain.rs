//! EXPLAIN output of VectorTopN.

use super::{node, plan};
use crate::pg::compat::{explains_tables, pointers};
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::ffi::{CStr, CString};

#[pg_guard]
pub unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: core's arguments; nothing runs meanwhile.
    unsafe {
        let scan = (*node).ss.ps.plan.cast::<CustomScan>();
        let entries = pointers::<TargetEntry>((*scan).custom_scan_tlist);
        let context = set_deparse_context_plan((*out).deparse_cxt, (*node).ss.ps.plan, ancestors);
        let verbose = explains_tables(out);
        let (wanted, columns) = plan::decode((*scan).custom_private);
        let mut keys = std::ptr::null_mut();
        for column in columns {
            let Some(entry) = entries.get(column.place) else { continue };
            let text = deparse_expression((**entry).expr.cast(), context, verbose, false);
            // Where NULLs are is said as PostgreSQL says it: if it is not where they are without a word.
            let order = match (column.descending, column.nulls_first) {
                (false, false) => "",
                (false, true) => " NULLS FIRST",
                (true, true) => " DESC",
                (true, false) => " DESC NULLS LAST",
            };
            if let Ok(key) = CString::new([CStr::from_ptr(text).to_bytes(), order.as_bytes()].concat()) {
                keys = lappend(keys, pstrdup(key.as_ptr()).cast());
            }
        }
        ExplainPropertyList(c"Sort Key".as_ptr(), keys, out);
        match wanted {
            plan::TopNSpec::First(rows) => {
                ExplainPropertyInteger(c"First Rows".as_ptr(), std::ptr::null(), rows.into(), out)
            }
            plan::TopNSpec::PerGroup(groups) => {
                let distinct = list_copy_head(keys, groups);
                ExplainPropertyList(c"First Row of Each".as_ptr(), distinct, out);
            }
        }
        if (*out).analyze {
            let kilobytes = node::state(node).rows.memory().div_ceil(1024) as i64;
            ExplainPropertyInteger(c"Memory Usage".as_ptr(), c"kB".as_ptr(), kilobytes, out);
            if let Some(search) = &node::state(node).nearest {
                let skipped = search.borrow().skipped as i64;
                ExplainPropertyInteger(c"Rows Removed by Distance Bound".as_ptr(), std::ptr::null(), skipped, out);
            }
        }
    }
}
