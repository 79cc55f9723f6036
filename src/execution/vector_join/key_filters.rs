//! Pushes runtime filters on the build-side keys down to the probe-side scans.

use super::state::{State, out_of_memory};
use crate::execution::columnar_scan::lineage::column_of;
use crate::execution::columnar_scan::runtime_filter;
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use orochi_kernels::join::{KeyFilter, SharedKeys};

/// The runtime filters of a join.
pub struct KeyFilters {
    /// For each key, its probe column if it is a plain one, and the filter that scans share.
    keys: Vec<(Option<usize>, SharedKeys)>,
    /// The filters have been attached to the scans.
    is_pushed_down: bool,
}

impl KeyFilters {
    /// Of a join with these keys of the probe side, of which only the `plain` ones get filters.
    pub fn new(probe_keys: &[NodeRef], plain: std::ops::Range<usize>) -> Self {
        let keys = probe_keys
            .iter()
            .enumerate()
            .map(|(number, key)| (column_of(*key).filter(|_| plain.contains(&number)), SharedKeys::default()));
        Self { keys: keys.collect(), is_pushed_down: false }
    }

    /// Nothing is known of the keys any more.
    pub fn clear(&mut self) {
        self.keys.iter().for_each(|(_, keys)| *keys.borrow_mut() = None);
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.keys.iter().map(|(_, keys)| keys.borrow().as_ref().map_or(0, KeyFilter::memory)).sum()
    }
}

impl State {
    /// Publishes the filters, after the build side is read and before the probe side is. A build side that has spilled filters nothing.
    pub fn push_down_filters(&mut self) -> Result<(), OrochiError> {
        let Self { key_filters, table, probe, build, spill, shape, key_params, .. } = self;
        if shape.join_kind.emits_unmatched_probe() {
            return Ok(());
        }
        let known = !spill.is_open();
        let memory_limit = crate::execution::memory::expected_limit();
        for (number, (column, keys)) in key_filters.keys.iter().enumerate() {
            if column.is_some() {
                *keys.borrow_mut() =
                    if known { table.key_filter(number, memory_limit).map_err(out_of_memory)? } else { None };
            }
        }
        if !std::mem::replace(&mut key_filters.is_pushed_down, true) {
            let is_stable = build.source.node.plan().allParam.is_null() && key_params.is_empty();
            for (column, keys) in &key_filters.keys {
                if let Some(column) = column {
                    runtime_filter::push_down(probe.source.node, *column, keys, is_stable);
                }
            }
        }
        Ok(())
    }
}
