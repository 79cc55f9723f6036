//! Pushes runtime filters on the build-side keys down to the probe-side scans.

use super::plan::JoinKind;
use super::state::{State, short};
use crate::execution::batch_node::Keys;
use crate::execution::columnar_scan::lineage::column_of;
use crate::execution::columnar_scan::runtime_filter;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{CustomScanState, Node, PlanState};
use orochi_kernels::join::{KeyFilter, SharedKeys};

/// What is known of each key.
pub struct KeyFilters {
    /// For each key the column of the probe side that it is, if it is one, and what scans look at.
    keys: Vec<(Option<usize>, SharedKeys)>,
    /// Scans have been told where to look.
    handed_down: bool,
}

impl KeyFilters {
    /// Of a join with these keys of the probe side, of which only the `plain` ones get filters.
    ///
    /// # Safety
    /// They must be expressions of the plan.
    pub unsafe fn new(probe_keys: &[*mut Node], plain: std::ops::Range<usize>) -> Self {
        let keys = probe_keys.iter().enumerate().map(|(number, key)| {
            // SAFETY: the caller's promise. The probe side's columns come first.
            (unsafe { column_of(*key) }.filter(|_| plain.contains(&number)), SharedKeys::default())
        });
        Self { keys: keys.collect(), handed_down: false }
    }

    /// Nothing is known of the keys any more.
    pub fn forget(&mut self) {
        self.keys.iter().for_each(|(_, keys)| *keys.borrow_mut() = None);
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.keys.iter().map(|(_, keys)| keys.borrow().as_ref().map_or(0, KeyFilter::memory)).sum()
    }
}

impl State {
    /// Lets scans below the probe side know which keys the build side has, after that was read and before they are. If it is in files, they look at
    /// nothing.
    ///
    /// # Safety
    /// The node must be running.
    pub unsafe fn hand_keys_down(&mut self) -> Result<(), OrochiError> {
        let Self { key_filters, table, probe, build, spill, shape, key_params, .. } = self;
        if shape.way.gives_lone_probe() {
            return Ok(());
        }
        let known = !spill.is_open();
        let memory_limit = crate::execution::memory::expected_limit();
        for (number, (column, keys)) in key_filters.keys.iter().enumerate() {
            if column.is_some() {
                *keys.borrow_mut() = if known { table.key_filter(number, memory_limit).map_err(short)? } else { None };
            }
        }
        if !std::mem::replace(&mut key_filters.handed_down, true) {
            // SAFETY: the caller's promise.
            let lasting = unsafe { (*(*build.source.node).plan).allParam.is_null() } && key_params.is_null();
            for (column, keys) in &key_filters.keys {
                if let Some(column) = column {
                    // SAFETY: the probe side has begun and was not asked for rows.
                    unsafe { runtime_filter::hand_down(probe.source.node, *column, keys, lasting) };
                }
            }
        }
        Ok(())
    }
}

/// The child that a column of the join's output comes from, and its column, if rows of that child may be left out whose value nobody asks for.
///
/// A build side that is kept when the join starts over must not lack rows that other keys ask for, so that keys have to be lasting there.
///
/// # Safety
/// `node` must be a join that has begun.
pub unsafe fn lineage(
    node: *mut CustomScanState,
    column: usize,
    keys: Option<Keys>,
) -> Option<(*mut PlanState, usize)> {
    let lasting = keys.is_some_and(|keys| keys.lasting);
    // SAFETY: the caller's promise.
    let state = unsafe { super::node::state(node) };
    let way = state.shape.way;
    match column.checked_sub(state.shape.probe) {
        // Rows of the build side would come out as if they had not been met.
        None if !way.marks() => Some((state.probe.source.node, column)),
        Some(column) if way == JoinKind::Inner && lasting && state.build.source.asks_for_batches() => {
            Some((state.build.source.node, column))
        }
        _ => None,
    }
}
