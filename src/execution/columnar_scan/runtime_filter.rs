//! Runtime join filters: a scan skips rows that cannot match a join above it.
//!
//! After reading its build side, a [join](crate::execution::vector_join) pushes a
//! [filter](orochi_kernels::join::KeyFilter) for each key down to the probe-side scans, through joins, Appends and
//! aggregations that group by the key. Filtered rows are not decoded, joined or aggregated. Stripes and vectors outside
//! the key range are not read.

use super::lineage;
use crate::execution::batch_node::Keys;
use crate::pg::error::OrochiError;
use crate::pg::executor::ExecNode;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, MAX_ROWS};
use orochi_kernels::join::SharedKeys;
use std::rc::Rc;

/// A column of a scan with the keys that it is compared with.
pub struct RuntimeFilter {
    column: usize,
    keys: SharedKeys,
    /// Recently tested rows, and those that passed.
    seen: usize,
    passed: usize,
    batches: usize,
    /// Pausing the filter would leave incomplete groups, whose expressions could raise errors.
    is_required: bool,
}

/// Selectivity is measured over about this many recent rows.
const TRIAL: usize = 8 * MAX_ROWS;
/// A filter that passes most rows is still applied to one in this many batches, because the data may be clustered.
const SAMPLE_INTERVAL: usize = 32;

impl RuntimeFilter {
    /// Takes rows out whose value of the column no key is equal to; how many.
    pub fn narrow(
        &mut self,
        rows: &mut Selection,
        column: impl FnOnce(usize) -> Result<Rc<Column>, OrochiError>,
    ) -> Result<usize, OrochiError> {
        let keys = self.keys.borrow();
        self.batches += 1;
        let useless = !self.is_required
            && self.seen > TRIAL
            && self.pass_rate() > 75
            && !self.batches.is_multiple_of(SAMPLE_INTERVAL);
        let Some(keys) = keys.as_ref().filter(|_| !useless && !rows.is_empty()) else { return Ok(0) };
        let before = rows.count();
        keys.narrow(&*column(self.column)?, rows);
        if self.seen > 2 * TRIAL {
            (self.seen, self.passed) = (self.seen / 2, self.passed / 2);
        }
        self.seen += before;
        self.passed += rows.count();
        Ok(before - rows.count())
    }

    /// The percentage of recent rows that passed. Scans apply the most selective filter first.
    pub fn pass_rate(&self) -> usize {
        self.passed * 100 / self.seen.max(1)
    }

    /// Whether less than one row of a full batch has recently passed.
    pub fn empties_batches(&self) -> bool {
        self.seen > TRIAL && self.passed * MAX_ROWS < self.seen
    }

    /// Call on a rescan, which may have other keys.
    pub fn restart(&mut self) {
        (self.seen, self.passed) = (0, 0);
    }
}

/// Pushes a filter down to the scans behind an output column, before they are read. `is_stable` means that the keys are the same in every
/// rescan.
pub fn push_down(node: ExecNode, column: usize, keys: &SharedKeys, is_stable: bool) {
    lineage::for_each_source(
        node,
        column,
        Some(Keys { is_stable, is_aggregated: false }),
        &mut |scan, expression, route| {
            let Some(column) = lineage::column_of(expression) else { return };
            // SAFETY: the scan is a descendant of the calling join, so it is not running.
            let state = unsafe { scan.state() };
            state.filter.0.borrow_mut().compare_with(column, keys.clone());
            state.runtime_filters.push(RuntimeFilter {
                column,
                keys: keys.clone(),
                seen: 0,
                passed: 0,
                batches: 0,
                is_required: route.is_some_and(|route| route.is_aggregated),
            });
        },
    );
}
