//! EXPLAIN output of ColumnarScan.

use super::node;
use crate::columnar::stripe::cold::usage::Usage;
use crate::execution::explain_fallback;
use crate::pg::executor::{CustomNode, Explain, NodeExplain};
use crate::pg::node::construct;
use std::ffi::CString;
use std::sync::atomic::{AtomicU64, Ordering};

pub fn explain(state: &node::State, node: CustomNode, out: NodeExplain) {
    if state.group.is_some() {
        out.integer(c"Chunks", state.scan.chunks().len() as i64);
    }
    let filter = state.filter.0.borrow();
    let (read, all) = (filter.columns().iter().filter(|wanted| **wanted).count(), filter.columns().len());
    if let Ok(text) = CString::new(format!("{read} of {all}")) {
        out.text(c"Columns", &text);
    }
    if let Some(condition) = construct::all_of(state.predicates.iter().map(|predicate| predicate.clause)) {
        out.text(c"Zone-Map Filter", &out.deparse(condition, out.verbose));
    }
    explain_fallback::explain(node, out, false);
    if out.analyze {
        let show_count = |label, count: &AtomicU64| out.integer(label, count.load(Ordering::Relaxed) as i64);
        let counts = filter.counts();
        show_count(c"Stripes Read", &counts.stripes_read);
        show_count(c"Stripes Skipped", &counts.stripes_skipped);
        if filter.conditions().iter().any(|condition| !condition.hashes.is_empty()) {
            show_count(c"Stripes Skipped by Bloom Filter", &counts.stripes_denied);
        }
        if counts.stripes_summarized.load(Ordering::Relaxed) > 0 {
            show_count(c"Stripes Summarized", &counts.stripes_summarized);
        }
        show_count(c"Vectors Read", &counts.vectors_read);
        if counts.vectors_collapsed.load(Ordering::Relaxed) > 0 {
            show_count(c"Vectors Collapsed", &counts.vectors_collapsed);
        }
        show_count(c"Vectors Skipped", &counts.vectors_skipped);
        show_count(c"Rows Skipped", &counts.rows_skipped);
        filter.flush_usage();
        show_s3_usage(&counts.s3, *out);
        if !state.runtime_filters.is_empty() {
            out.integer(c"Rows Removed by Join Keys", state.filtered_out as i64);
        }
    }
}

/// Shows nothing for a node that has read no cold stripe.
pub fn show_s3_usage(usage: &Usage, out: Explain) {
    let Some(totals) = usage.totals() else { return };
    for (label, total) in [c"S3 Requests", c"S3 Bytes", c"S3 Cache Hits"].into_iter().zip(totals) {
        out.integer(label, total as i64);
    }
}
