//! Barriers for the processes of a parallel plan.
//!
//! A process must not wait once it has emitted rows: another process may be blocked on a full tuple queue until the
//! parent node reads again. So a barrier is used within one call of a node, and a late process learns from the phase
//! which work is done.

use crate::ffi::externs::guarded;
use crate::pg_sys;
use std::ffi::c_int;

pub use crate::ffi::headers::Barrier;

guarded! {
    /// Initializes a barrier.
    fn BarrierInit(barrier: *mut Barrier, participants: c_int);
    /// Attaches, and returns the phase.
    fn BarrierAttach(barrier: *mut Barrier) -> c_int;
    /// Waits for the others; true for one of them.
    fn BarrierArriveAndWait(barrier: *mut Barrier, wait_event_info: u32) -> bool;
    /// Detaches without waiting; true for the last participant.
    fn BarrierArriveAndDetach(barrier: *mut Barrier) -> bool;
}

impl Barrier {
    /// Initializes a barrier without participants.
    ///
    /// # Safety
    /// The pointer must be to shared memory for a barrier, at which no process waits.
    pub unsafe fn create(place: *mut Self) {
        // SAFETY: the memory is large enough, and no other process uses it.
        unsafe { BarrierInit(place, 0) }
    }

    /// # Safety
    /// `barrier` must be initialized.
    pub unsafe fn attach(barrier: *mut Self) -> i32 {
        // SAFETY: the barrier is initialized, and has its own spinlock.
        unsafe { BarrierAttach(barrier) }
    }

    /// Waits for all participants, and processes interrupts meanwhile; true for one of them.
    ///
    /// # Safety
    /// This process must be attached to the barrier.
    pub unsafe fn wait(barrier: *mut Self) -> bool {
        // SAFETY: this process is a participant of an initialized barrier.
        unsafe { BarrierArriveAndWait(barrier, pg_sys::PG_WAIT_EXTENSION) }
    }

    /// Detaches; true for the last participant, which also ends the phase.
    ///
    /// # Safety
    /// As for [`Self::wait`].
    pub unsafe fn leave(barrier: *mut Self) -> bool {
        // SAFETY: this process is a participant of an initialized barrier.
        unsafe { BarrierArriveAndDetach(barrier) }
    }
}
