//! Delays the refreshes of segments whose stripes lose their blocks too soon to repay the work.
//!
//! The job judges a stripe when it sees the loss. The time until the next refresh would not do, because VACUUM can take long.

use super::block_set::SEGMENT_BLOCKS;
use super::directory::{Directory, Entry};
use super::refresh::DUE_SHARE;
use super::segment::Segment;
use super::settings;
use crate::pg::error::OrochiError;
use crate::pg::server::backend::clock_timestamp;

pub const MAX_BACKOFF: u8 = 8;
/// A stripe repays its refresh if it keeps its blocks for this many naptimes.
const REPAYING_NAPTIMES: i64 = 8;
/// From this backoff on, `health()` says that a segment changes too fast.
pub const VOLATILE_BACKOFF: u8 = 2;

/// The backoff of the stripe that replaces an entry's.
pub fn after_refresh(old: &Entry) -> u8 {
    if old.is_short_lived == 0 { old.backoff / 2 } else { old.backoff }
}

impl Segment {
    pub(super) fn is_younger_than(&self, naptimes: i64) -> bool {
        let age = clock_timestamp().saturating_sub(self.entry.refreshed_at);
        (0..settings::naptime().as_micros() as i64 * naptimes).contains(&age)
    }

    /// Whether the segment was refreshed too recently for another background refresh.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_younger_than(1 << self.entry.backoff.min(MAX_BACKOFF))
    }

    /// Whether the segment's last refreshes have not repaid their cost.
    pub(super) fn is_volatile(&self) -> bool {
        self.entry.backoff >= VOLATILE_BACKOFF
            && (self.entry.is_short_lived != 0 || self.is_younger_than(REPAYING_NAPTIMES))
    }

    /// Raises the backoff, once for each stripe, if that has lost many blocks early. The caller must exclude refreshes.
    pub(super) fn update_backoff(&mut self, directory: Directory) -> Result<(), OrochiError> {
        let copied = u32::from(self.entry.copied_blocks);
        // A growing table always loses its last block.
        let has_lost_many =
            f64::from(copied.saturating_sub(self.covered_blocks())) > 2.0 + DUE_SHARE * f64::from(copied);
        if self.entry.is_short_lived != 0 || !has_lost_many || !self.is_younger_than(REPAYING_NAPTIMES) {
            return Ok(());
        }
        self.raise_backoff(directory, self.entry.backoff.saturating_add(1).min(MAX_BACKOFF))
    }

    /// Records that writers undo each VACUUM before a refresh can follow it, if most blocks here have changed again.
    /// The caller must exclude refreshes.
    pub(super) fn note_futile_vacuums(&mut self, directory: Directory) -> Result<(), OrochiError> {
        if self.is_volatile() || self.unvacuumed_blocks() as usize * 2 <= self.blocks.len() {
            return Ok(());
        }
        // The segment may never have had a stripe.
        directory.extend_to(self.blocks.start / SEGMENT_BLOCKS + 1)?;
        self.raise_backoff(directory, self.entry.backoff.max(VOLATILE_BACKOFF))
    }

    fn raise_backoff(&mut self, directory: Directory, backoff: u8) -> Result<(), OrochiError> {
        let raise = |entry: &mut Entry| {
            entry.is_short_lived = 1;
            entry.backoff = backoff;
        };
        raise(&mut self.entry);
        directory.update(self.blocks.start / SEGMENT_BLOCKS, raise)
    }
}
