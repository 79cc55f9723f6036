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
    /// From up to `limit` segments.
    pub fn measure(table: Rel, index: Rel, limit: u32) -> Result<Self, OrochiError> {
        let mut coverage = Self::default();
        for segment in sample(table, index, limit) {
            coverage.add(&segment?);
        }
        Ok(coverage)
    }

    pub fn add(&mut self, segment: &Segment) {
        let (blocks, covered) = (segment.blocks.len() as u64, u64::from(segment.covered_blocks()));
        self.blocks += blocks;
        self.covered += covered;
        self.refreshable += u64::from(segment.refreshable_blocks());
        self.unvacuumed += u64::from(segment.unvacuumed_blocks());
        if segment.is_volatile() {
            self.volatile += blocks - covered;
        }
    }

    /// The share of blocks that stripes serve; 1 for an empty table.
    pub fn share(&self) -> f64 {
        if self.blocks == 0 { 1.0 } else { self.covered as f64 / self.blocks as f64 }
    }
}
