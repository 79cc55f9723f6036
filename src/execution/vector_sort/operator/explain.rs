//! EXPLAIN output of operators.

use crate::execution::custom_path::scan_columns;
use crate::execution::vector_sort::storage::Budget;
use crate::pg::executor::{CustomNode, NodeExplain};
use crate::pg::node::NodeRef;
use orochi_kernels::order::OrderKey;
use std::ffi::{CStr, CString};

pub struct Explain {
    out: NodeExplain,
    columns: Vec<NodeRef>,
}

/// The direction of a sort key as PostgreSQL prints it: only what differs from the default.
pub fn order_suffix(descending: bool, nulls_first: bool) -> &'static str {
    match (descending, nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    }
}

impl Explain {
    pub fn new(node: CustomNode, out: NodeExplain) -> Self {
        Self { out, columns: scan_columns(node.plan()) }
    }

    /// Lists columns of `custom_scan_tlist`, each with a suffix.
    pub fn columns(&self, label: &CStr, columns: &mut dyn Iterator<Item = (usize, &str)>) {
        let texts = Vec::from_iter(columns.map(|(column, suffix)| {
            let text = self.out.deparse(self.columns[column], self.out.qualifies_columns());
            CString::new([text.to_bytes(), suffix.as_bytes()].concat()).unwrap_or_default()
        }));
        if !texts.is_empty() {
            self.out.list(label, &texts);
        }
    }

    pub fn keys(&self, label: &CStr, keys: &[OrderKey]) {
        self.columns(label, &mut keys.iter().map(|key| (key.column, order_suffix(key.descending, key.nulls_first))));
    }

    /// Shows a number unless it is zero.
    pub fn count(&self, label: &CStr, value: usize) {
        if value > 0 {
            self.out.integer(label, value as i64);
        }
    }

    /// The leader's memory and files, if the node has run.
    pub fn usage(&self, budget: &Budget) {
        for (label, bytes) in [(c"Peak Memory Usage", budget.peak), (c"Disk Usage", budget.written)] {
            if bytes > 0 {
                self.out.size(label, bytes);
            }
        }
    }
}
