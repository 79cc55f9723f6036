//! Caches interned values by their offset in a buffer that consecutive batches share, as those of a join's build side do.

use crate::aggregate::{Interner, OutOfMemory};
use crate::batch::{Bytes, MAX_ROWS, Memory};
use orochi_encoding::Selection;
use std::rc::{Rc, Weak};

/// The alignment of values in a build-side column. Others are not cached.
const ALIGN: usize = 8;
/// The cache takes half the size of the buffer.
const MAX_BUFFER_BYTES: usize = 4 << 20;
/// The cache is allocated once so many batches have shared the buffer.
const MIN_BATCHES: usize = 8;
const UNKNOWN: u32 = u32::MAX;

/// Belongs to one interner.
#[derive(Debug, Default)]
pub struct OffsetCache {
    /// Keeps the address from being reused, but not the values alive.
    buffer: Weak<Memory>,
    batches: usize,
    numbers: Vec<u32>,
}

impl OffsetCache {
    /// Like [`Interner::numbers`], for a column without a dictionary.
    pub fn numbers(
        &mut self,
        interner: &mut Interner,
        bytes: &Bytes,
        rows: &Selection,
        out: &mut [u64; MAX_ROWS],
    ) -> Result<(), OutOfMemory> {
        if self.buffer.as_ptr() != Rc::as_ptr(&bytes.memory) {
            *self = Self { buffer: Rc::downgrade(&bytes.memory), ..Self::default() };
        }
        self.batches += 1;
        let (starts, len) = (&bytes.starts[..], bytes.memory.as_slice().len());
        if self.batches < MIN_BATCHES
            || len > MAX_BUFFER_BYTES
            || !(starts.iter().fold(0, |bits, start| bits | start) as usize).is_multiple_of(ALIGN)
        {
            return interner.numbers(rows, bytes.contents(), out);
        }
        self.numbers.try_reserve_exact(len / ALIGN + 1 - self.numbers.len())?;
        self.numbers.resize(len / ALIGN + 1, UNKNOWN);
        let slot = |row: usize| starts[row] as usize / ALIGN;
        let missing = rows.filter(|row| self.numbers[slot(row)] == UNKNOWN);
        if !missing.is_empty() {
            interner.numbers(&missing, bytes.contents(), out)?;
            missing.iter().for_each(|row| self.numbers[slot(row)] = out[row] as u32);
        }
        rows.iter().for_each(|row| out[row] = self.numbers[slot(row)].into());
        Ok(())
    }
}
