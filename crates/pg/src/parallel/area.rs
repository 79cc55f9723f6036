//! The dynamic shared memory area of a parallel query.

use crate::executor::Executor;
use crate::executor::handle::handle;
use crate::pg_sys;

handle! {
    /// Invariant: an area that stays attached while the handle is in use.
    SharedArea(pg_sys::dsa_area)
}

impl SharedArea {
    /// Uninitialized memory: its pointer for all processes, and its address in this one.
    pub fn allocate(self, len: usize) -> (u64, *mut u8) {
        // SAFETY: the area is attached, and a failed allocation raises an error.
        unsafe {
            let pointer = pg_sys::dsa_allocate_extended(self.raw(), len.max(1), pg_sys::DSA_ALLOC_HUGE as i32);
            (pointer, self.address(pointer))
        }
    }

    /// # Safety
    /// `pointer` must be a live allocation of this area.
    pub unsafe fn address(self, pointer: u64) -> *mut u8 {
        // SAFETY: the pointer names a segment of the attached area.
        unsafe { pg_sys::dsa_get_address(self.raw(), pointer) }.cast()
    }

    /// # Safety
    /// `pointer` must be a live allocation of this area, which no process uses afterwards.
    pub unsafe fn free(self, pointer: u64) {
        // SAFETY: this is the last use of the allocation.
        unsafe { pg_sys::dsa_free(self.raw(), pointer) }
    }
}

impl Executor {
    /// `None` unless a parallel plan is running.
    pub fn shared_area(self) -> Option<SharedArea> {
        // SAFETY: the field is set only while the area is attached.
        unsafe { SharedArea::new(self.es_query_dsa) }
    }
}

/// 0 in the leader, and from 1 in its workers.
pub fn participant_number() -> usize {
    // SAFETY: set once, when a worker starts.
    usize::try_from(unsafe { pg_sys::ParallelWorkerNumber } + 1).unwrap_or(0)
}
