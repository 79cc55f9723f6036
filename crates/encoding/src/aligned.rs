//! A byte buffer at an aligned address.

use super::{EncodingError, Result};

/// A cache line, so that wide SIMD loads do not straddle two. PostgreSQL needs 8.
const ALIGN: usize = 64;

/// A reusable byte buffer whose first byte lies at the start of a cache line.
///
/// The allocation is slightly larger than its contents, and these start at the first aligned byte: moving the
/// buffer does not move the allocation.
#[derive(Debug, Default)]
pub struct AlignedBuf {
    bytes: Vec<u8>,
    start: usize,
    len: usize,
}

impl AlignedBuf {
    /// An empty buffer, without an allocation.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the buffer `len` bytes long and hands them out to be overwritten; what they hold before is unspecified.
    pub fn prepare(&mut self, len: usize) -> Result<&mut [u8]> {
        self.len = 0;
        let out_of_memory = || EncodingError::OutOfMemory { bytes: len as u64 };
        let needed = len.checked_add(ALIGN - 1).ok_or_else(out_of_memory)?;
        if self.bytes.len() < needed {
            // Sizes vary from vector to vector, and each reallocation clears the whole buffer.
            let needed = if self.bytes.is_empty() { needed } else { needed.saturating_add((needed / 4).min(16 << 10)) };
            self.bytes = Vec::new();
            self.bytes.try_reserve_exact(needed).map_err(|_| out_of_memory())?;
            self.bytes.resize(needed, 0);
            self.start = self.bytes.as_ptr().align_offset(ALIGN);
        }
        let range = self.start..self.start.saturating_add(len);
        let contents = self.bytes.get_mut(range).ok_or_else(out_of_memory)?;
        self.len = len;
        Ok(contents)
    }

    /// Replaces the contents with what `write` appends to an empty list, for contents of unknown length.
    /// They are aligned only as PostgreSQL requires, which usually saves moving them.
    pub(crate) fn rebuild(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<()> {
        let mut bytes = std::mem::take(self).bytes;
        bytes.clear();
        write(&mut bytes)?;
        let len = bytes.len();
        crate::bytes::reserve(&mut bytes, ALIGN)?;
        bytes.resize(len + ALIGN, 0);
        if bytes.capacity() > len + len / 4 {
            bytes.shrink_to(len + len / 8);
        }
        let start = bytes.as_ptr().align_offset(8);
        if start > 0 {
            bytes.copy_within(..len, start);
        }
        *self = Self { bytes, start, len };
        Ok(())
    }

    /// Shortens the contents.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// The contents.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        self.bytes.get(self.start..self.start + self.len).unwrap_or_default()
    }

    /// Bytes allocated.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }
}
