//! Measures the time of a query without that of its nested queries, and without its waits for other nodes.

use super::settings;
use std::cell::Cell;

pub const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;

thread_local! {
    /// The sum of all time that enclosing stopwatches must not count. It only grows, so errors need no cleanup.
    static EXCLUDED: Cell<u64> = const { Cell::new(0) };
}

/// Nanoseconds of the monotonic clock. Unlike an `Instant`, they can be stored in shared memory.
#[inline]
pub fn now() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the clock exists on every supported system, and the result is written to a local.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    time.tv_sec.cast_unsigned() * NANOSECONDS_PER_SECOND + time.tv_nsec.cast_unsigned()
}

#[derive(Clone, Copy)]
pub struct Stopwatch {
    started: u64,
    excluded_before: u64,
}

impl Stopwatch {
    #[inline]
    pub fn start() -> Self {
        Self { started: now(), excluded_before: EXCLUDED.get() }
    }

    /// Returns the nanoseconds that no nested stopwatch has taken, and excludes them from the enclosing ones.
    #[inline]
    pub fn stop(self, now: u64) -> u64 {
        let elapsed = now.saturating_sub(self.started);
        let nested = EXCLUDED.get() - self.excluded_before;
        let own = elapsed.saturating_sub(nested);
        EXCLUDED.set(EXCLUDED.get() + own);
        own
    }
}

/// Runs `wait`, whose time no query is charged for.
pub fn excluding<R>(wait: impl FnOnce() -> R) -> R {
    if !settings::is_tracking() {
        return wait();
    }
    let stopwatch = Stopwatch::start();
    let result = wait();
    stopwatch.stop(now());
    result
}
