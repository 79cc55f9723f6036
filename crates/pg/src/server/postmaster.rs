//! The state of the postmaster. Any thread may call these functions.

use crate::pg_sys;

pub fn pid() -> i32 {
    // SAFETY: set before this process was forked, and never changed.
    unsafe { pg_sys::PostmasterPid }
}

pub fn start_time() -> i64 {
    // SAFETY: set before this process was forked, and never changed.
    unsafe { pg_sys::PgStartTime }
}

/// The number of its context switches, unless it is runnable. Equal results prove that it was blocked in between.
pub fn blocked_at() -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid())).ok()?;
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    field("State:").filter(|state| !state.starts_with('R'))?;
    field("voluntary_ctxt_switches:")?.parse().ok()
}

// PRIVATE: [layout] Reads the status line at the end of `postmaster.pid`.
// Check: `PM_STATUS_STOPPING`, `AddToDataDirLockFile`.
/// The postmaster publishes its state only in its lock file. Async-signal-safe.
pub fn is_shutting_down() -> bool {
    let mut buffer = [0u8; 4096];
    // SAFETY: the buffer is passed with its length. If `open` fails, the other calls fail harmlessly.
    let length = unsafe {
        let file = libc::open(c"postmaster.pid".as_ptr(), libc::O_RDONLY);
        let length = libc::read(file, buffer.as_mut_ptr().cast(), buffer.len());
        libc::close(file);
        length
    };
    buffer[..usize::try_from(length).unwrap_or(0)].ends_with(b"\nstopping\n")
}
