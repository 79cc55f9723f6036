//! EXPLAIN output of operators.

use super::State;
use crate::execution::vector_sort::storage::Budget;
use crate::execution::{custom_node, explain_fallback};
use crate::pg::compat::{explains_tables, list, pointers};
use crate::pg::pg_sys::*;
use orochi_kernels::order::OrderKey;
use pgrx::pg_guard;
use std::ffi::{CStr, CString};

/// Invariant: exists only during the node's explain callback.
pub struct Explain {
    out: *mut ExplainState,
    context: *mut List,
    columns: Vec<*mut TargetEntry>,
}

impl Explain {
    /// Lists columns of `custom_scan_tlist`, each with a suffix.
    pub fn columns(&self, label: &CStr, columns: &mut dyn Iterator<Item = (usize, &str)>) {
        // SAFETY: the deparse context is that of the columns' plan, and the list holds palloc'd strings.
        unsafe {
            let texts = list(columns.map(|(column, suffix)| {
                let text = deparse_expression(
                    (*self.columns[column]).expr.cast(),
                    self.context,
                    explains_tables(self.out),
                    false,
                );
                let text =
                    CString::new([CStr::from_ptr(text).to_bytes(), suffix.as_bytes()].concat()).unwrap_or_default();
                pstrdup(text.as_ptr())
            }));
            if !texts.is_null() {
                ExplainPropertyList(label.as_ptr(), texts, self.out);
            }
        }
    }

    pub fn keys(&self, label: &CStr, keys: &[OrderKey]) {
        let suffix = |key: &OrderKey| match (key.descending, key.nulls_first) {
            (false, false) => "",
            (false, true) => " NULLS FIRST",
            (true, true) => " DESC",
            (true, false) => " DESC NULLS LAST",
        };
        self.columns(label, &mut keys.iter().map(|key| (key.column, suffix(key))));
    }

    fn number(&self, label: &CStr, unit: Option<&CStr>, value: usize) {
        if value > 0 {
            // SAFETY: the output state is valid during the callback, and the unit may be null.
            unsafe {
                ExplainPropertyInteger(
                    label.as_ptr(),
                    unit.map_or(std::ptr::null(), CStr::as_ptr),
                    value as i64,
                    self.out,
                )
            };
        }
    }

    /// Shows a number unless it is zero.
    pub fn count(&self, label: &CStr, value: usize) {
        self.number(label, None, value);
    }

    /// The leader's memory and files, if the node has run.
    pub fn usage(&self, budget: &Budget) {
        self.number(c"Peak Memory Usage", Some(c"kB"), budget.peak.div_ceil(1024));
        self.number(c"Disk Usage", Some(c"kB"), budget.written.div_ceil(1024));
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: core passes a node that has begun, with its ancestors.
    unsafe {
        let plan = (*node).ss.ps.plan;
        let context = set_deparse_context_plan((*out).deparse_cxt, plan, ancestors);
        let columns = pointers((*plan.cast::<CustomScan>()).custom_scan_tlist);
        custom_node::state::<State>(node).operator.explain(&Explain { out, context, columns });
        explain_fallback::explain(node, ancestors, out, false);
    }
}
