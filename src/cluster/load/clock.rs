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

    /// The nanoseconds since the start that have not been excluded.
    #[inline]
    pub fn read(self, now: u64) -> u64 {
        let excluded = EXCLUDED.get() - self.excluded_before;
        now.saturating_sub(self.started).saturating_sub(excluded)
    }
}

/// Takes time that has been accounted for from all running stopwatches.
#[inline]
pub fn exclude(nanoseconds: u64) {
    EXCLUDED.set(EXCLUDED.get() + nanoseconds);
}

/// Runs `wait`, whose time no query is charged for.
pub fn excluding<R>(wait: impl FnOnce() -> R) -> R {
    if !settings::is_tracking() {
        return wait();
    }
    let stopwatch = Stopwatch::start();
    let result = wait();
    exclude(stopwatch.read(now()));
    result
}
