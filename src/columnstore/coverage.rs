//! Measures how much of a heap its columnstore index covers.

use super::block_set;
use super::directory::Directory;
use super::segment::Segment;
use crate::pg::error::OrochiError;
use crate::pg::{Rel, check_for_interrupts};

/// Reads up to `limit` evenly spaced segments.
pub fn sample(table: Rel, index: Rel, limit: u32) -> impl Iterator<Item = Result<Segment, OrochiError>> {
    let (directory, heap_blocks) = (Directory::of(index), block_set::used_blocks(table));
    let segments = u64::from(block_set::segment_count(heap_blocks));
    let count = segments.min(limit.into());
    (0..count).map(move |step| {
        check_for_interrupts();
        let number = (2 * step + 1) * segments / (2 * count);
        Segment::read(table, directory, number as u32, heap_blocks)
    })
}

/// Whether a scan of this many heap blocks costs so much more than one of `fewer` that another plan may be better.
pub(super) fn is_far_more(blocks: u64, fewer: u64) -> bool {
    /// Reading this many takes less time than planning.
    const NEGLIGIBLE_BLOCKS: u64 = 8;
    blocks > fewer + fewer / 2 + NEGLIGIBLE_BLOCKS
}

/// Counts of heap blocks.
#[derive(Default, Clone, Copy)]
pub struct Coverage {
    pub blocks: u64,
    /// Served from stripes.
    pub covered: u64,
    /// All-visible, and waiting for a refresh.
    pub refreshable: u64,
    /// Not all-visible.
    pub unvacuumed: u64,
    /// Not covered, in segments whose refreshes have backed off.
    pub volatile: u64,
}

impl Coverage {
    /// Counts all blocks. For each GB of the heap, it reads four pages of the visibility map and three of the directory.
    pub fn exact(table: Rel, index: Rel) -> Result<Self, OrochiError> {
        Self::of_first_blocks(table, index, block_set::used_blocks(table))
    }

    pub(super) fn of_first_blocks(table: Rel, index: Rel, heap_blocks: u32) -> Result<Self, OrochiError> {
        let mut coverage = Self::default();
        Segment::for_each(table, Directory::of(index), heap_blocks, |segment| coverage.add(segment))?;
        Ok(coverage)
    }

    pub fn add(&mut self, segment: &Segment) {
        let blocks = segment.blocks.len() as u64;
        self.blocks += blocks;
        if segment.covered().is_full() {
            self.covered += blocks;
            return;
        }
        let covered = u64::from(segment.covered_blocks());
        self.covered += covered;
        self.refreshable += u64::from(segment.refreshable_blocks());
        self.unvacuumed += u64::from(segment.unvacuumed_blocks());
        if segment.is_volatile() {
            self.volatile += blocks - covered;
        }
    }

    /// The number of blocks that every scan reads from the heap.
    pub fn uncovered(&self) -> u64 {
        self.blocks - self.covered
    }

    /// The share of blocks that stripes serve; 1 for an empty table.
    pub fn share(&self) -> f64 {
        if self.blocks == 0 { 1.0 } else { self.covered as f64 / self.blocks as f64 }
    }
}
