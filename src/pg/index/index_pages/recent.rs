//! A per-process cache of the buffers in which index pages were last seen.
//!
//! A graph search touches hundreds of pages for a few nanoseconds each. Knowing their buffers saves the lookups in the shared
//! buffer table, and lets the CPU load several pages at once. An entry is only a hint: pinning verifies it.

use super::HEADER;
use crate::pg::pg_sys::{self, Buffer};
use crate::pg::{Rel, compat};
use orochi_simd::prefetch_line;
use std::ops::Range;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering::Relaxed};

/// Covers 2 GB of index with at most 1 MB of memory.
const SLOTS: usize = 1 << 18;
/// Pinning by hint does not raise a buffer's usage count, so buffers below this count are pinned the usual way.
const MIN_USAGE_COUNT: u32 = 3;

static BUFFERS: [AtomicI32; SLOTS] = [const { AtomicI32::new(0) }; SLOTS];

#[inline]
fn slot(index: Rel, block: u32) -> &'static AtomicI32 {
    &BUFFERS[index.oid().to_u32().wrapping_mul(0x9e37_79b9).wrapping_add(block) as usize % SLOTS]
}

#[inline]
pub fn pin(index: Rel, block: u32) -> Buffer {
    let slot = slot(index, block);
    let hint = slot.load(Relaxed);
    // SAFETY: the index is open, and a positive hint is the number of a shared buffer, whose state is atomic.
    unsafe {
        // Only `ReadBuffer` charges VACUUM's cost balance. A temporary file may have the number of a shared one.
        let needs_lookup = pg_sys::VacuumCostActive || index.is_temporary();
        let is_popular = || {
            let header = pg_sys::BufferDescriptors.add(hint as usize - 1).cast::<pg_sys::BufferDesc>();
            let state = AtomicU32::from_ptr(&raw mut (*header).state.value).load(Relaxed);
            state >> pg_sys::BUF_USAGECOUNT_SHIFT & 0xf >= MIN_USAGE_COUNT
        };
        if hint > 0 && !needs_lookup && is_popular() && compat::pin_recent(index.raw(), block, hint) {
            count_hit(index);
            return hint;
        }
        let buffer = pg_sys::ReadBuffer(index.raw(), block);
        slot.store(buffer, Relaxed);
        buffer
    }
}

/// Counts a buffer hit in `pg_statio_all_indexes`.
#[inline]
fn count_hit(index: Rel) {
    // SAFETY: null, or this process's pending statistics for the open index.
    if let Some(info) = unsafe { (*index.raw()).pgstat_info.as_mut() } {
        #[cfg(feature = "pg15")]
        let counters = [&mut info.t_counts.t_blocks_fetched, &mut info.t_counts.t_blocks_hit];
        #[cfg(not(feature = "pg15"))]
        let counters = [&mut info.counts.blocks_fetched, &mut info.counts.blocks_hit];
        counters.into_iter().for_each(|counter| *counter += 1);
    }
}

/// Starts loading part of a page's content, and its buffer header, into the CPU cache.
#[inline]
pub fn prefetch(index: Rel, block: u32, bytes: Range<usize>) {
    let Ok(buffer) = usize::try_from(slot(index, block).load(Relaxed) - 1) else { return };
    // SAFETY: both variables are constant after server start.
    let (headers, pages) = unsafe { (pg_sys::BufferDescriptors, pg_sys::BufferBlocks) };
    prefetch_line(headers.wrapping_add(buffer).cast());
    for line in (HEADER + bytes.start) / 64..(HEADER + bytes.end).div_ceil(64) {
        prefetch_line(pages.wrapping_add(buffer * pg_sys::BLCKSZ as usize + line * 64).cast());
    }
}
