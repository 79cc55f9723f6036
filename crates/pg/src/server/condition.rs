//! Condition variables in shared memory.

use crate::ffi::infallible;
use crate::pg_sys;
use std::cell::UnsafeCell;
use std::time::Duration;

pub struct Condition(UnsafeCell<pg_sys::ConditionVariable>);

// SAFETY: only PostgreSQL's functions touch the variable, under its own spinlock.
unsafe impl Sync for Condition {}

impl Default for Condition {
    fn default() -> Self {
        let variable = UnsafeCell::default();
        // SAFETY: the result has no pointer to itself, so it can be moved.
        unsafe { pg_sys::ConditionVariableInit(variable.get()) };
        Self(variable)
    }
}

impl Condition {
    /// Wakes all waiting processes. Raises nothing.
    pub fn broadcast(&'static self) {
        // SAFETY: the variable is initialized.
        unsafe { infallible::ConditionVariableBroadcast(self.0.get()) }
    }

    /// Calls `check` after each broadcast, and at least at this interval, until it has a result. Serves interrupts.
    pub fn wait_for<R>(&'static self, interval: Duration, mut check: impl FnMut() -> Option<R>) -> R {
        loop {
            if let Some(result) = check() {
                // SAFETY: does nothing unless this process is in a wait queue.
                unsafe { pg_sys::ConditionVariableCancelSleep() };
                return result;
            }
            // SAFETY: the variable outlives the process. The first call only joins its queue, which an abort leaves again.
            unsafe {
                pg_sys::ConditionVariableTimedSleep(self.0.get(), interval.as_millis() as _, pg_sys::PG_WAIT_EXTENSION)
            };
        }
    }
}
