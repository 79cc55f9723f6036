//! Barriers for the processes of a parallel plan.
//!
//! A process must not wait once it has emitted rows: another process may be blocked on a full tuple queue until the
//! parent node reads again. So a barrier is used within one call of a node, and a late process learns from the phase
//! which work is done.

use crate::pg::ffi::externs::guarded;
use crate::pg::pg_sys;
use std::ffi::c_int;

/// PostgreSQL's barrier (storage/barrier.h), in shared memory.
#[repr(C)]
pub struct Barrier {
    mutex: pg_sys::slock_t,
    phase: c_int,
    participants: c_int,
    arrived: c_int,
    elected: c_int,
    static_party: bool,
    condition_variable: pg_sys::ConditionVariable,
}

guarded! {
    /// Makes a barrier.
    fn BarrierInit(barrier: *mut Barrier, participants: c_int);
    /// Takes part, and returns the phase.
    fn BarrierAttach(barrier: *mut Barrier) -> c_int;
    /// Waits for the others; true for one of them.
    fn BarrierArriveAndWait(barrier: *mut Barrier, wait_event_info: u32) -> bool;
    /// Goes without waiting; true for the last one.
    fn BarrierArriveAndDetach(barrier: *mut Barrier) -> bool;
}

impl Barrier {
    /// Makes a barrier in which nobody takes part.
    ///
    /// # Safety
    /// `place` must be shared memory with room for it, in which nobody waits.
    pub unsafe fn create(place: *mut Self) {
        // SAFETY: the caller's promise.
        unsafe { BarrierInit(place, 0) }
    }

    /// # Safety
    /// `barrier` must be one; here and below.
    pub unsafe fn attach(barrier: *mut Self) -> i32 {
        // SAFETY: the caller's promise.
        unsafe { BarrierAttach(barrier) }
    }

    /// Waits until all that take part have come this far, and serves interrupts meanwhile; true for one of them.
    ///
    /// # Safety
    /// As for [`Self::attach`], by which this process must take part.
    pub unsafe fn wait(barrier: *mut Self) -> bool {
        // SAFETY: the caller's promise.
        unsafe { BarrierArriveAndWait(barrier, pg_sys::PG_WAIT_EXTENSION) }
    }

    /// Takes part no longer; true for the last one, after whom nobody comes in this phase.
    ///
    /// # Safety
    /// As for [`Self::wait`].
    pub unsafe fn leave(barrier: *mut Self) -> bool {
        // SAFETY: the caller's promise.
        unsafe { BarrierArriveAndDetach(barrier) }
    }
}
