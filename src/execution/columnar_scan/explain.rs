//! EXPLAIN output of ColumnarScan.

use super::node::{self, ColumnarScan};
use super::zone_filter::ZoneFilter;
use crate::columnar::stripe::cold::usage::Usage;
use crate::columnstore::am;
use crate::columnstore::coverage::Coverage;
use crate::columnstore::scan::missing_columns;
use crate::execution::explain_fallback;
use crate::pg::error::OrRaise;
use crate::pg::executor::{CustomNode, Explain, NodeExplain};
use crate::pg::node::construct;
use crate::pg::transaction::state::is_serializable;
use crate::pg::{LockMode, OpenRel};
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
    if state.scan.reads_heap() {
        explain_columnstore(state.scan, &filter, out);
    }
    let has_stripes = !state.scan.reads_heap() || state.scan.columnstore().is_some();
    let predicates = state.predicates.iter().filter(|_| has_stripes);
    if let Some(condition) = construct::all_of(predicates.map(|predicate| predicate.clause)) {
        out.text(c"Zone-Map Filter", &out.deparse(condition, out.verbose));
    }
    explain_fallback::explain(node, out, false);
    if out.analyze && has_stripes {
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
    }
    if out.analyze && !state.runtime_filters.is_empty() {
        out.integer(c"Rows Removed by Join Keys", state.filtered_out as i64);
    }
}

/// Shows the share of a heap's blocks that its columnstore index serves, or the columns that keep an index from being used.
fn explain_columnstore(scan: ColumnarScan, filter: &ZoneFilter, out: NodeExplain) {
    let show = |label, text: String| out.text(label, &CString::new(text).unwrap_or_default());
    let table = scan.table();
    let Some(index) = scan.columnstore().filter(|_| !is_serializable()) else {
        let indexes = table.index_oids().into_iter().map(|index| OpenRel::index(index, LockMode::AccessShare));
        let indexes = indexes.filter(|index| am::is_columnstore(index.rel()) && index.rel().is_valid_index());
        let lacking = indexes.map(|index| (missing_columns(table, index.rel(), filter.columns()), index.rel().name()));
        if let Some((columns, name)) = lacking.min_by_key(|(columns, _)| columns.len()) {
            let columns = Vec::from_iter(columns.into_iter().map(|column| table.sql_column(column as i16 + 1)));
            show(c"Unused Columnstore Index", name);
            if !columns.is_empty() {
                show(c"Missing Columns", columns.join(", "));
            } else if is_serializable() {
                show(c"Reason", "the transaction is serializable".into());
            }
        }
        return;
    };
    let index = OpenRel::index(index, LockMode::AccessShare);
    show(c"Columnstore Index", index.rel().name());
    let covered = filter.counts().blocks_from_stripes.load(Ordering::Relaxed);
    let blocks = covered + filter.counts().blocks_from_heap.load(Ordering::Relaxed);
    let coverage = if blocks > 0 {
        Coverage { blocks, covered, ..Coverage::default() }
    } else {
        Coverage::exact(table, index.rel()).or_raise()
    };
    show(c"Blocks from Stripes", format!("{}%", (coverage.share() * 100.0).floor()));
}

/// Shows nothing for a node that has read no cold stripe.
pub fn show_s3_usage(usage: &Usage, out: Explain) {
    let Some(totals) = usage.totals() else { return };
    for (label, total) in [c"S3 Requests", c"S3 Bytes", c"S3 Cache Hits"].into_iter().zip(totals) {
        out.integer(label, total as i64);
    }
}
