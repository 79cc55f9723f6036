//! Runtime join filters: a scan skips rows that cannot match a join above it.
//!
//! After reading its build side, a [join](crate::execution::vector_join) pushes a
//! [filter](crate::execution::join::KeyFilter) for each key down to the probe-side scans, through joins, Appends and
//! aggregations that group by the key. Filtered rows are not decoded, joined or aggregated. Stripes and vectors outside
//! the key range are not read.

use super::lineage;
use super::node;
use crate::encoding::Selection;
use crate::execution::batch::{Column, MAX_ROWS};
use crate::execution::batch_node::Keys;
use crate::execution::join::SharedKeys;
use crate::pg::error::OrochiError;
use pgrx::pg_sys::PlanState;
use std::rc::Rc;

/// A column of a scan with the keys that it is compared with.
pub struct RuntimeFilter {
    column: usize,
    keys: SharedKeys,
    /// Rows that were looked at, and those that were left.
    seen: usize,
    passed: usize,
}

/// After so many rows a filter is given up that lets most of them pass.
const TRIAL: usize = 32 * MAX_ROWS;

impl RuntimeFilter {
    /// Takes rows out whose value of the column no key is equal to; how many.
    pub fn narrow(
        &mut self,
        rows: &mut Selection,
        column: impl FnOnce(usize) -> Result<Rc<Column>, OrochiError>,
    ) -> Result<usize, OrochiError> {
        let keys = self.keys.borrow();
        let useless = self.seen > TRIAL && self.passed > self.seen / 4 * 3;
        let Some(keys) = keys.as_ref().filter(|_| !useless && !rows.is_empty()) else { return Ok(0) };
        let before = rows.count();
        keys.narrow(&*column(self.column)?, rows);
        self.seen += before;
        self.passed += rows.count();
        Ok(before - rows.count())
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
        lineage::for_each_source(node, column, Some(Keys { lasting }), &mut |scan, expression| {
            let Some(column) = lineage::column_of(expression) else { return };
            let state = node::state(scan);
            state.filter.0.borrow_mut().compare_with(column, keys.clone());
            state.runtime_filters.push(RuntimeFilter { column, keys: keys.clone(), seen: 0, passed: 0 });
        });
    }
}
