//! Sampling methods (TABLESAMPLE).

use crate::pg_sys::submodules::ffi::pg_guard_ffi_boundary;
use crate::pg_sys::{self, SampleScanState};

/// Invariant: a running sample scan, whose sampling method is initialized.
#[derive(Clone, Copy)]
pub struct Sampler(*mut SampleScanState);

impl Sampler {
    /// # Safety
    /// The state must meet the type's invariant while the handle is used.
    pub unsafe fn new(state: *mut SampleScanState) -> Self {
        Self(state)
    }

    /// The next block to sample. A method that does not choose blocks gets `following`.
    pub fn next_block(self, blocks: u32, following: u32) -> Option<u32> {
        if blocks == 0 {
            return None;
        }
        // SAFETY: a running scan has its method's routine, whose functions take that scan.
        let chosen = unsafe {
            (*(*self.0).tsmroutine).NextSampleBlock.map(|choose| pg_guard_ffi_boundary(|| choose(self.0, blocks)))
        };
        match chosen {
            Some(block) => (block != pg_sys::InvalidBlockNumber).then_some(block),
            None => (following < blocks).then_some(following),
        }
    }

    /// The next offset to sample in a block whose greatest offset is `highest`.
    pub fn next_tuple(self, block: u32, highest: u16) -> Option<u16> {
        // SAFETY: a running scan has its method's routine, whose functions take that scan.
        unsafe {
            let choose = (*(*self.0).tsmroutine).NextSampleTuple?;
            let offset = pg_guard_ffi_boundary(|| choose(self.0, block, highest));
            (offset != pg_sys::InvalidOffsetNumber).then_some(offset)
        }
    }
}
