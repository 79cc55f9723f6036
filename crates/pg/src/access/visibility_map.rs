//! Reads a heap's visibility map.

use crate::{Rel, pg_sys};
use std::ops::Range;

const ALL_VISIBLE: u8 = 0x01;

// Declared without a guard, because one guard covers a whole range of blocks.
unsafe extern "C-unwind" {
    fn visibilitymap_get_status(heap: pg_sys::Relation, block: u32, buffer: *mut pg_sys::Buffer) -> u8;
}

/// A bit for each of up to `64 * N` blocks, set if the block is all-visible.
///
/// The map is read without locks, as by an index-only scan. The result includes every change that committed before the
/// caller took its snapshot.
pub fn all_visible<const N: usize>(heap: Rel, blocks: Range<u32>) -> [u64; N] {
    assert!(heap.is_heap() && blocks.len() <= 64 * N);
    let mut words = [0; N];
    let read = || {
        let mut buffer = pg_sys::InvalidBuffer as pg_sys::Buffer;
        for (bit, block) in blocks.enumerate() {
            // SAFETY: the heap is open, and the buffer is invalid or pinned by the previous call.
            let status = unsafe { visibilitymap_get_status(heap.raw(), block, &mut buffer) };
            words[bit / 64] |= u64::from(status & ALL_VISIBLE) << (bit % 64);
        }
        buffer
    };
    // SAFETY: the closure owns nothing that an error could skip, and returns its one pin.
    unsafe {
        let buffer = pg_sys::ffi::pg_guard_ffi_boundary(read);
        if buffer != pg_sys::InvalidBuffer as pg_sys::Buffer {
            pg_sys::ReleaseBuffer(buffer);
        }
    }
    words
}
