//! The current values of PostgreSQL's own settings.

use std::time::Duration;

use crate::pg::pg_sys;

macro_rules! setting {
    ($variable:ident) => {{
        // SAFETY: the variable of a setting is a scalar that only the main thread writes, and never in a signal handler.
        unsafe { pg_sys::$variable }
    }};
}

#[inline]
pub fn work_mem_kb() -> i32 {
    setting!(work_mem)
}

pub fn maintenance_work_mem_kb() -> i32 {
    setting!(maintenance_work_mem)
}

/// `work_mem` times `hash_mem_multiplier`, in bytes.
#[inline]
pub fn hash_memory_limit() -> usize {
    // SAFETY: the function only multiplies two settings.
    unsafe { pg_sys::get_hash_memory_limit() }
}

pub fn max_parallel_maintenance_workers() -> usize {
    setting!(max_parallel_maintenance_workers) as usize
}

/// Zero if there is none.
pub fn lock_timeout() -> Duration {
    Duration::from_millis(setting!(LockTimeout).unsigned_abs().into())
}

pub fn deadlock_timeout() -> Duration {
    Duration::from_millis(setting!(DeadlockTimeout).unsigned_abs().into())
}

pub fn fsync() -> bool {
    setting!(enableFsync)
}
