//! A per-process cache of the buffers in which pages of vector indexes and of stripes were last seen.
//!
//! A graph search or a lookup of a wide row touches many pages briefly. Knowing their buffers saves the lookups in the shared
//! buffer table, and lets the CPU load several pages at once. An entry is only a hint: pinning verifies it.

use crate::index::index_pages::{self, CONTENT, HEADER};
use crate::pg_sys::{self, Buffer};
use crate::{Rel, compat};
use orochi_simd::prefetch_line;
use std::ops::Range;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, fence};

/// Covers 2 GB of pages with at most 1 MB of memory.
const SLOTS: usize = 1 << 18;
/// Pinning by hint does not raise a buffer's usage count, so buffers below this count are pinned the usual way.
const MIN_USAGE_COUNT: u32 = 3;

static BUFFERS: [AtomicI32; SLOTS] = [const { AtomicI32::new(0) }; SLOTS];

#[inline]
fn slot(relation: Rel, block: u32) -> &'static AtomicI32 {
    &BUFFERS[relation.oid().to_u32().wrapping_mul(0x9e37_79b9).wrapping_add(block) as usize % SLOTS]
}

// PRIVATE: [wal] Reads a buffer's usage count from its header, to choose how to pin it.
// Check: Whether `ReadRecentBuffer` raises that count; `BUF_USAGECOUNT_MASK`.
#[inline]
pub(crate) fn pin(relation: Rel, block: u32) -> Buffer {
    let slot = slot(relation, block);
    let hint = slot.load(Relaxed);
    // SAFETY: the relation is open, and a positive hint is the number of a shared buffer, whose state is atomic.
    unsafe {
        // Only `ReadBuffer` charges VACUUM's cost balance. A temporary file may have the number of a shared one.
        let needs_lookup = pg_sys::VacuumCostActive || relation.is_temporary();
        let state = || {
            let header = pg_sys::BufferDescriptors.add(hint as usize - 1).cast::<pg_sys::BufferDesc>();
            AtomicU32::from_ptr(&raw mut (*header).state.value).load(Relaxed)
        };
        if hint > 0 && !needs_lookup && is_popular(state()) && compat::pin_recent(relation.raw(), block, hint) {
            count_hit(relation);
            return hint;
        }
        let buffer = pg_sys::ReadBuffer(relation.raw(), block);
        slot.store(buffer, Relaxed);
        buffer
    }
}

/// Reads an index without a pin or lock where a page is still in its last buffer.
///
/// The words may then be torn by a concurrent write or, in theory, be another page's. They must only guide a heuristic.
///
/// This is the read side of a sequence lock, with the tag as its counter. To reuse a buffer, PostgreSQL locks the header, changes
/// the tag, clears `BM_VALID`, fills the page and sets `BM_VALID`, with a barrier before each of the later steps. So, also on a
/// weakly ordered CPU:
///
/// - A reader that acquires the new tag sees a state that is locked or invalid until the page is complete.
/// - A reader that has copied a word of the next page sees its tag after the fence, unless the first page has returned meanwhile.
pub struct Peeker<'r> {
    index: Rel<'r>,
    /// The buffer tag without its block number; `None` for a temporary index.
    file: Option<[u32; 4]>,
}

// PRIVATE: [speed] Reads buffers without a pin.
// Without it: 1.7x for an HNSW search.
// Check: `BufferAlloc`, `TerminateBufferIO`; the width of the buffer state.
impl<'r> Peeker<'r> {
    #[inline]
    pub fn new(index: Rel<'r>) -> Self {
        let [file @ .., _] = compat::buffer_tag(index, 0);
        Self { index, file: (!index.is_temporary()).then_some(file) }
    }

    /// Fills `out` with the 64-bit words of a page's content from `first` on.
    #[inline(always)]
    pub fn copy(&self, block: u32, first: usize, out: &mut [u64]) {
        const { assert!(size_of::<pg_sys::BufferTag>() == size_of::<[AtomicU32; 5]>()) };
        if let Ok(buffer) = usize::try_from(slot(self.index, block).load(Relaxed) - 1)
            && let Some(file) = &self.file
        {
            // SAFETY: a positive hint is the number of a shared buffer. Its header and page stay mapped, are aligned, and are
            // only read atomically, as integers.
            let (tag, state, content) = unsafe {
                let header = pg_sys::BufferDescriptors.add(buffer).cast::<pg_sys::BufferDesc>();
                let content = pg_sys::BufferBlocks.add(buffer * pg_sys::BLCKSZ as usize + HEADER);
                (
                    &*(&raw const (*header).tag).cast::<[AtomicU32; 5]>(),
                    AtomicU32::from_ptr(&raw mut (*header).state.value),
                    &*content.cast::<[AtomicU64; CONTENT / 8]>(),
                )
            };
            let has_page = || {
                (0..4).fold(tag[4].load(Acquire) ^ block, |bits, word| bits | tag[word].load(Acquire) ^ file[word]) == 0
            };
            let is_usable =
                |state: u32| state & (pg_sys::BM_VALID | pg_sys::BM_LOCKED) == pg_sys::BM_VALID && is_popular(state);
            if has_page() && is_usable(state.load(Acquire)) {
                content[first..][..out.len()].iter().zip(&mut *out).for_each(|(word, copy)| *copy = word.load(Relaxed));
                fence(Acquire);
                if has_page() {
                    return;
                }
            }
        }
        self.copy_locked(block, first, out);
    }

    #[cold]
    fn copy_locked(&self, block: u32, first: usize, out: &mut [u64]) {
        index_pages::read(self.index, block, |page| {
            out.copy_from_slice(&bytemuck::cast_slice(page)[first..][..out.len()])
        });
    }
}

#[inline]
fn is_popular(state: u32) -> bool {
    state >> pg_sys::BUF_USAGECOUNT_SHIFT & 0xf >= MIN_USAGE_COUNT
}

// PRIVATE: [relcache] Counts a buffer hit in the entry's pending statistics.
// Check: `pgstat_count_buffer_read`, `pgstat_count_buffer_hit`.
/// Counts a buffer hit in the relation's statistics.
#[inline]
fn count_hit(relation: Rel) {
    // SAFETY: null, or this process's pending statistics for the open relation.
    if let Some(info) = unsafe { (*relation.raw()).pgstat_info.as_mut() } {
        #[cfg(feature = "pg15")]
        let counters = [&mut info.t_counts.t_blocks_fetched, &mut info.t_counts.t_blocks_hit];
        #[cfg(not(feature = "pg15"))]
        let counters = [&mut info.counts.blocks_fetched, &mut info.counts.blocks_hit];
        counters.into_iter().for_each(|counter| *counter += 1);
    }
}

/// Starts loading part of a page's content, and its buffer header, into the CPU cache.
#[inline]
pub fn prefetch(relation: Rel, block: u32, bytes: Range<usize>) {
    let Ok(buffer) = usize::try_from(slot(relation, block).load(Relaxed) - 1) else { return };
    // SAFETY: both variables are constant after server start.
    let (headers, pages) = unsafe { (pg_sys::BufferDescriptors, pg_sys::BufferBlocks) };
    prefetch_line(headers.wrapping_add(buffer).cast());
    // Unlike the number of cache lines, the number of steps does not vary with the alignment, so the branch is predictable.
    let content = pages.wrapping_add(buffer * pg_sys::BLCKSZ as usize + HEADER);
    (0..bytes.len().div_ceil(64)).for_each(|step| prefetch_line(content.wrapping_add(bytes.start + 64 * step).cast()));
    prefetch_line(content.wrapping_add(bytes.end).wrapping_sub(1).cast());
}
