//! A block of memory shared between processes.

use crate::page_faults;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64};

/// Where such a block lies in this process.
///
/// Whoever makes one vouches for how it is used: each place is written by one process, and read by others, as the same type, only after they have met
/// that process since ([`Barrier`](crate::pg::parallel::barrier::Barrier)); and nothing that was read from it is used when it has gone.
#[derive(Debug, Clone, Copy)]
pub struct Block {
    base: *mut u8,
    len: usize,
}

impl Block {
    /// # Safety
    /// There must be so many bytes at `base`, a multiple of 8, and they be used as the type says.
    pub unsafe fn new(base: *mut u8, len: usize) -> Self {
        Self { base, len }
    }

    /// Where `len` values are; `None` if they do not lie within the block.
    fn place<T>(self, at: usize, len: usize) -> Option<*mut T> {
        let end = len.checked_mul(size_of::<T>())?.checked_add(at)?;
        let fits = end <= self.len && at.is_multiple_of(align_of::<T>());
        // SAFETY: the place lies within the block.
        fits.then(|| unsafe { self.base.add(at).cast() })
    }

    /// Writes values to a place, `at` bytes from the start; false if they do not fit there.
    #[must_use]
    pub fn write<T: Copy + 'static>(self, at: usize, values: impl ExactSizeIterator<Item = T>) -> bool {
        let Some(place) = self.place::<T>(at, values.len()) else { return false };
        page_faults::prefault(place.cast(), values.len() * size_of::<T>());
        // SAFETY: the place has room for all of them, and belongs to this process.
        values.enumerate().for_each(|(number, value)| unsafe { place.add(number).write(value) });
        true
    }

    /// Values that were written.
    pub fn read<T: Copy + 'static>(self, at: usize, len: usize) -> Option<&'static [T]> {
        // SAFETY: they lie within the block; that they were written, and that nobody writes them any more, is the promise of its maker.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }

    /// Words that several processes write.
    pub fn words(self, at: usize, len: usize) -> Option<&'static [AtomicU32]> {
        // SAFETY: as for `read`; all bits are words.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }

    /// The same of 8 bits.
    pub fn bytes(self, at: usize, len: usize) -> Option<&'static [AtomicU8]> {
        // SAFETY: as for `words`.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }

    /// The same of 64 bits.
    pub fn long_words(self, at: usize, len: usize) -> Option<&'static [AtomicU64]> {
        // SAFETY: as for `words`.
        self.place(at, len).map(|place| unsafe { std::slice::from_raw_parts(place, len) })
    }
}
