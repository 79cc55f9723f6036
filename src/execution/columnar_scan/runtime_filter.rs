//! Runtime join filters: a scan skips rows that cannot match a join above it.
//!
//! After reading its build side, a [join](crate::execution::vector_join) pushes a
//! [filter](orochi_kernels::join::KeyFilter) for each key down to the probe-side scans, through joins, Appends and
//! aggregations that group by the key. Filtered rows are not decoded, joined or aggregated. Stripes and vectors outside
//! the key range are not read.

use super::lineage;
use super::node;
use crate::execution::batch_node::Keys;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::PlanState;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, MAX_ROWS};
use orochi_kernels::join::SharedKeys;
use std::rc::Rc;

/// A column of a scan with the keys that it is compared with.
pub struct RuntimeFilter {
    column: usize,
    keys: SharedKeys,
    /// Rows that were looked at, and those that were left.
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

    /// The scan starts over, perhaps with other keys.
    pub fn restart(&mut self) {
        (self.seen, self.passed) = (0, 0);
    }
}

/// Hands keys down to the scans that a column of a node's output comes from. `lasting` says that the keys will be the same whenever the node is read again.
///
/// # Safety
/// `node` must have begun, and not have been asked for rows.
pub unsafe fn hand_down(node: *mut PlanState, column: usize, keys: &SharedKeys, lasting: bool) {
    // SAFETY: the caller's promise.
    unsafe {
        lineage::for_each_source(
            node,
            column,
            Some(Keys { lasting, is_aggregated: false }),
            &mut |scan, expression, route| {
                let Some(column) = lineage::column_of(expression) else { return };
                let state = node::state(scan);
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
}
