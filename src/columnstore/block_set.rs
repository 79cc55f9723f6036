//! A set of the blocks of one segment.

use crate::pg::Rel;
use crate::pg::access::locked_page::SharedPage;
use crate::pg::access::page::Page;
use crate::pg::access::visibility_map::MapReader;
use bytemuck::{Pod, Zeroable};
use std::ops::Range;

/// The heap blocks in a segment: 8 MB, or 20,000 to 230,000 rows of typical tables.
pub const SEGMENT_BLOCKS: u32 = 1024;
const WORDS: usize = SEGMENT_BLOCKS as usize / 64;

/// The length of a heap without the uninitialized blocks that a bulk load leaves at its end. They never become all-visible.
/// Like later blocks, they have no rows for a snapshot that exists now.
pub fn used_blocks(heap: Rel) -> u32 {
    let blocks = heap.physical_blocks();
    let is_unused = |block: &u32| SharedPage::lock(Page::read(heap, *block)).is_new();
    blocks - (0..blocks).rev().take(SEGMENT_BLOCKS as usize).take_while(is_unused).count() as u32
}

/// Whether VACUUM would try to truncate a heap with this many blocks: a sixteenth at its end is empty, or 1,000 blocks.
pub fn has_empty_end(heap: Rel, blocks: u32) -> bool {
    let least = (blocks / 16).min(1000);
    let is_empty = |block| !SharedPage::lock(Page::read(heap, block)).has_tuples();
    least > 0 && (blocks - least..blocks).rev().all(is_empty)
}

/// The number of segments of a heap with this many blocks.
pub fn segment_count(blocks: u32) -> u32 {
    blocks.div_ceil(SEGMENT_BLOCKS)
}

/// The blocks of a segment that a heap with this many blocks has.
pub fn blocks_of(segment: u32, blocks: u32) -> Range<u32> {
    let first = segment * SEGMENT_BLOCKS;
    first..first.saturating_add(SEGMENT_BLOCKS).min(blocks).max(first)
}

/// Members are counted from the segment's first block.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Pod, Zeroable)]
#[repr(transparent)]
pub struct BlockSet([u64; WORDS]);

impl BlockSet {
    /// The first `count` blocks.
    pub fn first(count: usize) -> Self {
        let word = |index: usize| match count.saturating_sub(index * 64) {
            64.. => u64::MAX,
            bits => (1 << bits) - 1,
        };
        Self(std::array::from_fn(word))
    }

    /// Reads the visibility map for the blocks of a segment.
    pub fn all_visible(heap: Rel, blocks: Range<u32>) -> Self {
        Self::from_map(&mut MapReader::new(heap), blocks)
    }

    /// The same for a caller that reads many segments.
    pub fn from_map(map: &mut MapReader, blocks: Range<u32>) -> Self {
        Self(map.all_visible(blocks))
    }

    pub fn contains(&self, block: u32) -> bool {
        self.0[block as usize / 64] >> (block % 64) & 1 == 1
    }

    pub fn insert(&mut self, block: u32) {
        self.0[block as usize / 64] |= 1 << (block % 64);
    }

    /// Removes and returns the lowest member.
    pub fn pop_first(&mut self) -> Option<u32> {
        let (index, word) = self.0.iter_mut().enumerate().find(|(_, word)| **word != 0)?;
        let bit = word.trailing_zeros();
        *word &= *word - 1;
        Some(index as u32 * 64 + bit)
    }

    pub fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0 == [0; WORDS]
    }

    pub fn is_full(&self) -> bool {
        self.0 == [u64::MAX; WORDS]
    }

    pub fn and(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|index| self.0[index] & other.0[index]))
    }

    pub fn and_not(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|index| self.0[index] & !other.0[index]))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn first_blocks_are_popped_in_order() {
        for count in [0, 1, 63, 64, 65, 1023, 1024] {
            let mut set = BlockSet::first(count as usize);
            assert_eq!(set.count(), count);
            assert!(std::iter::from_fn(|| set.pop_first()).eq(0..count));
            assert!(set.is_empty());
        }
    }

    #[test]
    fn segments_end_with_the_heap() {
        assert_eq!(blocks_of(1, 1500), 1024..1500);
        assert!(blocks_of(2, 1500).is_empty());
        assert_eq!(blocks_of(segment_count(u32::MAX) - 1, u32::MAX).len(), 1023);
    }
}
