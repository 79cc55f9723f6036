//! A block of memory shared between processes.

use crate::page_faults;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64};

/// This process's mapping of a block.
///
/// Invariant: each non-atomic range is written by one process. Others read it as the same type, and only after a barrier with the writer.
/// No slice is used after the block is unmapped.
#[derive(Debug, Clone, Copy)]
pub struct Block {
    base: *mut u8,
    len: usize,
}

impl Block {
    /// # Safety
    /// `base` must be aligned to 8 and point to `len` bytes, whose users uphold the type's invariant.
    pub unsafe fn new(base: *mut u8, len: usize) -> Self {
        Self { base, len }
    }

    /// Where `len` values are; `None` if they do not lie within the block.
    fn place<T>(self, at: usize, len: usize) -> Option<*mut T> {
        let end = len.checked_mul(size_of::<T>())?.checked_add(at)?;
        let fits = end <= self.len && at.is_multiple_of(align_of::<T>());
        // SAFETY: `fits` implies that `at` is within the `self.len` bytes at `base`.
        fits.then(|| unsafe { self.base.add(at).cast() })
    }

    /// Writes values to a place, `at` bytes from the start; false if they do not fit there.
    #[must_use]
    pub fn write<T: Copy + 'static>(self, at: usize, values: impl ExactSizeIterator<Item = T>) -> bool {
        let Some(place) = self.place::<T>(at, values.len()) else { return false };
        page_faults::prefault(place.cast(), values.len() * size_of::<T>());
        // SAFETY: `place` has checked bounds and alignment for `values.len()` elements, and `new` requires that no other process uses a range while it is written.
        values.enumerate().for_each(|(number, value)| unsafe { place.add(number).write(value) });
        true
    }

    /// Values that were written.
    pub fn read<T: Copy + 'static>(self, at: usize, len: usize) -> Option<&'static [T]> {
        // SAFETY: `place` has checked bounds and alignment. `new` requires that the memory stays mapped, and that a range is read only after its last write.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }

    /// Words that several processes write.
    pub fn words(self, at: usize, len: usize) -> Option<&'static [AtomicU32]> {
        // SAFETY: `place` has checked bounds and alignment. Any bits are a valid `AtomicU32`, which allows concurrent writes.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }

    /// The same of 8 bits.
    pub fn bytes(self, at: usize, len: usize) -> Option<&'static [AtomicU8]> {
        // SAFETY: `place` has checked the bounds. Any bits are a valid `AtomicU8`, which allows concurrent writes.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }

    /// The same of 64 bits.
    pub fn long_words(self, at: usize, len: usize) -> Option<&'static [AtomicU64]> {
        // SAFETY: `place` has checked bounds and alignment. Any bits are a valid `AtomicU64`, which allows concurrent writes.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }
}
