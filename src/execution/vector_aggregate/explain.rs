//! EXPLAIN output of VectorAggregate.

use super::state::State;
use crate::execution::custom_path::scan_columns;
use crate::execution::explain_fallback;
use crate::pg::executor::{CustomNode, NodeExplain};
use std::ffi::CString;

pub fn explain(state: &State, node: CustomNode, out: NodeExplain) {
    let columns = scan_columns(node.plan());
    let keys: Vec<_> = state.keys.iter().map(|key| out.deparse(columns[*key], out.qualifies_columns())).collect();
    if !keys.is_empty() {
        out.list(c"Group Key", &keys);
    }
    if !state.sets.is_empty() {
        let sets = state
            .sets
            .iter()
            .map(|set| format!("({})", Vec::from_iter(set.iter().map(|key| keys[*key].to_string_lossy())).join(", ")));
        if let Ok(text) = CString::new(Vec::from_iter(sets).join(", ")) {
            out.text(c"Grouping Sets", &text);
        }
    }
    explain_fallback::explain(node, out, true);
    if out.analyze && state.resources.peak > 0 {
        out.size(c"Peak Memory Usage", state.resources.peak);
    }
    if out.analyze && state.resources.spilled_partitions > 0 {
        out.integer(c"Batches", state.resources.spilled_partitions as i64 + 1);
        out.size(c"Disk Usage", state.resources.spilled_bytes as usize);
    }
}
