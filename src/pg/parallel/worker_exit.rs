//! Lets a query return while its finished parallel workers are still exiting.
//!
//! Unmapping a worker's memory takes several milliseconds. A worker that has sent its last message has ended its transaction and holds
//! no locks or pins, but it still occupies a worker slot. So the leader waits for it only before it starts the next parallel plan.

use crate::pg::pg_sys::{self, ParallelContext};
use std::cell::RefCell;

/// A copy of the opaque `BackgroundWorkerHandle`: a slot number and a generation.
#[repr(C)]
struct Handle(std::ffi::c_int, u64);

thread_local! {
    static EXITING: RefCell<Vec<Handle>> = const { RefCell::new(Vec::new()) };
}

/// The workers of one Gather.
pub struct Workers {
    context: *mut ParallelContext,
    temporary_blocks: i64,
}

fn temporary_blocks() -> i64 {
    // SAFETY: reads a counter of this process, to which Gather adds those of its workers.
    unsafe { pg_sys::pgBufferUsage.temp_blks_written }
}

/// Waits until the workers of earlier queries have freed their slots.
#[pgrx::pg_guard]
pub extern "C-unwind" fn wait_for_earlier() {
    while let Some(mut handle) = EXITING.with_borrow_mut(Vec::pop) {
        // SAFETY: the handle is only read. The postmaster notifies this process, which registered the worker.
        unsafe { pg_sys::WaitForBackgroundWorkerShutdown((&raw mut handle).cast()) };
    }
}

impl Workers {
    /// Before the workers are launched.
    pub fn new(context: *mut ParallelContext) -> Self {
        Self { context, temporary_blocks: temporary_blocks() }
    }

    /// Takes over the handles of finished workers, unless they may still have to delete shared temporary files.
    ///
    /// # Safety
    /// The parallel context must not have been destroyed.
    pub unsafe fn release_finished(self) {
        if temporary_blocks() != self.temporary_blocks {
            return;
        }
        // SAFETY: the array has an entry for each launched worker. PostgreSQL skips those with neither an error queue nor a handle.
        unsafe {
            for number in 0..(*self.context).nworkers_launched as usize {
                let worker = &mut *(*self.context).worker.add(number);
                if worker.error_mqh.is_null() && !worker.bgwhandle.is_null() {
                    EXITING.with_borrow_mut(|all| all.push(worker.bgwhandle.cast::<Handle>().read()));
                    pg_sys::pfree(std::mem::take(&mut worker.bgwhandle).cast());
                }
            }
        }
    }
}
