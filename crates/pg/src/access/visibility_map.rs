//! Reads a heap's visibility map, a word at a time.

use super::page::Page;
use crate::ffi::externs::guarded;
use crate::index::index_pages::{CONTENT, HEADER};
use crate::{Rel, pg_sys};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

// PRIVATE: [layout] Reads the pages of the visibility map in words of 32 blocks.
// Check: `HEAPBLK_TO_MAPBLOCK`, `HEAPBLK_TO_OFFSET`, `VISIBLE_MASK8`.
/// Each block has two bits, of which the lower one means all-visible.
const ALL_VISIBLE_BITS: u64 = 0x5555_5555_5555_5555;
const BLOCKS_PER_WORD: u32 = 32;
const WORDS_PER_PAGE: usize = CONTENT / size_of::<u64>();
const BLOCKS_PER_PAGE: u32 = WORDS_PER_PAGE as u32 * BLOCKS_PER_WORD;

// access/visibilitymap.h
guarded! {
    fn visibilitymap_get_status(heap: pg_sys::Relation, block: u32, buffer: *mut pg_sys::Buffer) -> u8;
}

/// Keeps the last page of the map pinned.
pub struct MapReader<'r> {
    heap: Rel<'r>,
    /// The number of the last page that was requested.
    number: Option<u32>,
    /// `None` if the map does not reach that far.
    page: Option<Page>,
}

impl<'r> MapReader<'r> {
    pub fn new(heap: Rel<'r>) -> Self {
        assert!(heap.is_heap());
        Self { heap, number: None, page: None }
    }

    /// A bit for each of up to `64 * N` blocks, set if the block is all-visible. The first must be a multiple of 32.
    ///
    /// The map is read without locks, as by an index-only scan. The result includes every change that committed before the
    /// caller took its snapshot.
    pub fn all_visible<const N: usize>(&mut self, blocks: Range<u32>) -> [u64; N] {
        assert!(blocks.start.is_multiple_of(BLOCKS_PER_WORD) && blocks.len() <= 64 * N);
        let mut bits = [0; N];
        let count = blocks.len().div_ceil(BLOCKS_PER_WORD as usize);
        let mut done = 0;
        while done < count {
            let block = blocks.start + done as u32 * BLOCKS_PER_WORD;
            let first = (block % BLOCKS_PER_PAGE / BLOCKS_PER_WORD) as usize;
            let len = (count - done).min(WORDS_PER_PAGE - first);
            if let Some(words) = self.page_of(block) {
                for (position, word) in (done..).zip(&words[first..first + len]) {
                    bits[position / 2] |= all_visible_bits(u64::from_le(word.load(Relaxed))) << (position % 2 * 32);
                }
            }
            done += len;
        }
        if let Some(last) = bits.get_mut(blocks.len() / 64) {
            *last &= (1 << (blocks.len() % 64)) - 1;
        }
        bits
    }

    /// The words of the page that has a heap block's bits.
    fn page_of(&mut self, block: u32) -> Option<&[AtomicU64; WORDS_PER_PAGE]> {
        let number = block / BLOCKS_PER_PAGE;
        if self.number != Some(number) {
            let invalid = pg_sys::InvalidBuffer as pg_sys::Buffer;
            let mut buffer = invalid;
            // SAFETY: the heap is open. The call pins the page if it exists, and the pin has no other owner.
            self.page = unsafe {
                visibilitymap_get_status(self.heap.raw(), block, &mut buffer);
                (buffer != invalid).then(|| Page::pinned(buffer))
            };
            self.number = Some(number);
        }
        let page = self.page.as_ref()?;
        // SAFETY: the page stays pinned during the borrow, and its aligned content is only read atomically.
        Some(unsafe { &*pg_sys::BufferGetPage(page.buffer()).add(HEADER).cast() })
    }
}

/// Packs the all-visible bits of a word into its lower half.
#[inline]
fn all_visible_bits(word: u64) -> u64 {
    let mut bits = word & ALL_VISIBLE_BITS;
    if bits == ALL_VISIBLE_BITS {
        return u32::MAX.into();
    }
    bits = (bits | bits >> 1) & 0x3333_3333_3333_3333;
    bits = (bits | bits >> 2) & 0x0f0f_0f0f_0f0f_0f0f;
    bits = (bits | bits >> 4) & 0x00ff_00ff_00ff_00ff;
    bits = (bits | bits >> 8) & 0x0000_ffff_0000_ffff;
    (bits | bits >> 16) & 0xffff_ffff
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn frozen_bits_are_ignored() {
        for block in 0..32 {
            assert_eq!(all_visible_bits(1 << (2 * block)), 1 << block);
            assert_eq!(all_visible_bits(2 << (2 * block)), 0);
            assert_eq!(all_visible_bits(!(1 << (2 * block))), 0xffff_ffff ^ (1 << block));
        }
        assert_eq!(all_visible_bits(u64::MAX), 0xffff_ffff);
    }
}
