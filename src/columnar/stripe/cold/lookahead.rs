//! How far a scan prefetches into the stripes or chunks that follow the current one.

use super::usage;
use crate::objects::settings;
use crate::pg::error::OrochiError;
use std::collections::BTreeMap;

const MAX_BUDGET: u64 = 32 << 20;
/// The distance grows by this much with each unit that was cold. It starts at 0, because a LIMIT may end the scan.
const DISTANCE_STEP: usize = 8;
const MAX_DISTANCE: usize = 32;

/// Bytes that a scan prefetches at each level: within a stripe, across stripes, and across chunks.
pub fn budget() -> u64 {
    (settings::cache_bytes() / 8).min(MAX_BUDGET)
}

#[derive(Default)]
pub struct Lookahead {
    distance: usize,
    /// [`usage::vectors_read`] when the previous unit began.
    vectors_read: Option<u64>,
    /// Bytes of each unit that has been prefetched.
    sizes: BTreeMap<usize, u64>,
}

impl Lookahead {
    /// Call when a unit begins, with the `units` that are still to be read. Does nothing unless the previous unit read cold vectors.
    /// `prefetch` takes a unit and a budget, and returns the bytes that it used.
    pub fn advance(
        &mut self,
        units: impl Iterator<Item = usize>,
        mut prefetch: impl FnMut(usize, u64) -> Result<u64, OrochiError>,
    ) -> Result<(), OrochiError> {
        let now = usage::vectors_read();
        if self.vectors_read.replace(now).is_none_or(|before| before == now) {
            return Ok(());
        }
        self.distance = (self.distance + DISTANCE_STEP).min(MAX_DISTANCE);
        let mut left = budget();
        for unit in units.take(self.distance) {
            if left == 0 {
                break;
            }
            let bytes = self.sizes.get(&unit).copied().map_or_else(|| prefetch(unit, left), Ok)?;
            self.sizes.insert(unit, bytes);
            left = left.saturating_sub(bytes);
        }
        Ok(())
    }
}
