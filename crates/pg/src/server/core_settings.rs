//! The current values of PostgreSQL's own settings.

use crate::pg_sys;
use std::time::Duration;

macro_rules! setting {
    ($variable:ident) => {{
        // SAFETY: the variable of a setting is a scalar that only the main thread writes, and never in a signal handler.
        unsafe { pg_sys::$variable }
    }};
}

pub fn maintenance_work_mem_kb() -> i32 {
    setting!(maintenance_work_mem)
}

/// The value to which RESET returns.
pub fn configured_maintenance_work_mem_kb() -> i32 {
    // SAFETY: the setting exists and is an integer, so the result is a C string. It is parsed at once.
    let text =
        unsafe { std::ffi::CStr::from_ptr(pg_sys::GetConfigOptionResetString(c"maintenance_work_mem".as_ptr())) };
    text.to_string_lossy().parse().unwrap_or_else(|_| maintenance_work_mem_kb())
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
