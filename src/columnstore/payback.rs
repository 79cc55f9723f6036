//! Decides whether a background refresh repays its cost. It rewrites and logs a whole stripe, however few blocks it adds.
//!
//! Costs and gains are counted in pages. A refresh that adds as many blocks as the stripe has pages is repaid by the next scan.
//! A smaller one waits until scans have lost enough time on those blocks.

use super::block_set::SEGMENT_BLOCKS;
use super::refresh::DUE_SHARE;
use super::segment::Segment;

/// The cost of a refresh is at most this share of the segment's blocks, so that a large stripe does not stay mostly uncovered.
const MAX_COST_SHARE: f64 = 1.0 / 3.0;
/// A stripe that has lasted this long costs only [`DUE_SHARE`], because the scans of standbys are not counted.
const AMORTIZING_NAPTIMES: i64 = 360;
/// Scanning this many heap blocks takes about as long as copying, encoding and logging a page of a stripe.
const READS_PER_PAGE: f64 = 32.0;

/// What scans have lost in one segment.
#[derive(Default, Clone, Copy)]
struct Account {
    /// The refreshable blocks at the last visit.
    blocks: u32,
    /// How many of those scans have read from the heap since the last refresh.
    reads: u64,
}

/// An account for each segment of an index.
#[derive(Default)]
pub struct Ledger(Vec<Account>);

impl Ledger {
    /// Whether a refresh of the segment repays. `scans` counts those of the index since the segment's last visit.
    pub fn repays(&mut self, segment: &Segment, scans: u64) -> bool {
        let gain = segment.refreshable_blocks();
        let account = self.account(segment);
        if gain == 0 {
            *account = Account::default();
            return false;
        }
        account.reads = account.reads.saturating_add(scans.saturating_mul(account.blocks.min(gain).into()));
        account.blocks = gain;
        f64::from(gain) + account.reads as f64 / READS_PER_PAGE > cost(segment) || has_filled_up(segment)
    }

    pub fn note_refresh(&mut self, segment: &Segment) {
        *self.account(segment) = Account::default();
    }

    fn account(&mut self, segment: &Segment) -> &mut Account {
        let number = (segment.blocks.start / SEGMENT_BLOCKS) as usize;
        if self.0.len() <= number {
            self.0.resize(number + 1, Account::default());
        }
        &mut self.0[number]
    }
}

fn cost(segment: &Segment) -> f64 {
    let blocks = segment.blocks.len() as f64;
    let pages = if segment.is_younger_than(AMORTIZING_NAPTIMES) { segment.entry.stripe_blocks().len() } else { 0 };
    (pages as f64).clamp(DUE_SHARE * blocks, MAX_COST_SHARE * blocks)
}

/// Whether a growing table has completed a segment since its last refresh. Its last blocks would otherwise stay uncovered.
fn has_filled_up(segment: &Segment) -> bool {
    let entry = &segment.entry;
    segment.blocks.len() == SEGMENT_BLOCKS as usize
        && segment.unvacuumed_blocks() == 0
        && u32::from(entry.copied_blocks) < SEGMENT_BLOCKS
        && entry.excess_blocks == 0
        && !entry.current.contains(SEGMENT_BLOCKS - 1)
}
