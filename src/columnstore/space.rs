//! Allocates pages for stripes. There is no free list: every page that the directory does not refer to is free, which includes
//! those of a refresh that failed or crashed.

use super::directory::{Directory, Entry};
use crate::pg::error::OrochiError;
use crate::pg::index::index_pages;
use crate::pg::transaction::horizon;
use crate::pg::{Rel, server};
use std::ops::Range;

/// The free pages of an index, for the one process that refreshes it.
#[derive(Default)]
pub struct Space {
    gaps: Vec<Range<u32>>,
    /// All snapshots see earlier transactions as finished.
    horizon: u64,
    has_warned_standbys: bool,
    used_segments: u32,
}

impl Space {
    /// Reads the whole directory. The default value only extends the index, so several processes can have one.
    pub fn survey(table: Rel, directory: Directory) -> Result<Self, OrochiError> {
        let oldest = horizon::oldest_xid(table).to_u32();
        let next = server::next_transaction_id();
        let mut space = Self { horizon: next - u64::from((next as u32).wrapping_sub(oldest)), ..Self::default() };
        let mut used = directory.own_blocks()?;
        directory.for_each_entry(|segment, entry| {
            if entry.row_count > 0 {
                space.used_segments = segment + 1;
            }
            let retired = (!space.has_released(entry)).then(|| entry.retired());
            used.extend(retired.into_iter().chain([entry.stripe_blocks()]).filter(|blocks| !blocks.is_empty()));
        })?;
        space.gaps = gaps(used, directory.index().physical_blocks());
        Ok(space)
    }

    /// The number of segments up to the last one that has a stripe.
    pub fn used_segments(&self) -> u32 {
        self.used_segments
    }

    /// Whether no snapshot can read the entry's previous stripe. An entry has room for only one, so it is not refreshed before.
    pub fn has_released(&self, entry: &Entry) -> bool {
        entry.retired_blocks == 0 || entry.retired_by < self.horizon
    }

    /// Returns the first of some consecutive blocks.
    pub fn allocate(&mut self, table: Rel, index: Rel, count: u32) -> u32 {
        let fitting = self.gaps.iter_mut().filter(|gap| gap.len() >= count as usize);
        let Some(gap) = fitting.min_by_key(|gap| gap.len()) else {
            return index_pages::extend_by(index, count);
        };
        if !std::mem::replace(&mut self.has_warned_standbys, true) {
            horizon::log_recovery_conflict_at_horizon(table);
        }
        gap.start += count;
        gap.start - count
    }
}

/// The blocks below `end` that are in none of the ranges, which may overlap.
fn gaps(mut used: Vec<Range<u32>>, end: u32) -> Vec<Range<u32>> {
    used.sort_unstable_by_key(|blocks| blocks.start);
    let mut gaps = Vec::new();
    let mut next = 0;
    for blocks in used.into_iter().chain(std::iter::once(end..end)) {
        if next < blocks.start.min(end) {
            gaps.push(next..blocks.start.min(end));
        }
        next = next.max(blocks.end);
    }
    gaps
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn gaps_lie_between_used_blocks() {
        assert_eq!(gaps(vec![7..9, 0..2, 4..8, 5..6], 12), [2..4, 9..12]);
        assert!(gaps(vec![0..3, 3..20], 12).is_empty());
    }
}
