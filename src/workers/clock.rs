//! Timestamps in shared memory. They come from the monotonic clock, so deadlines survive a correction of the wall clock.

use crate::pg::types::POSTGRES_EPOCH_SECONDS;
use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

const SECOND: i64 = 1_000_000;

/// Both clocks at the server's start. All processes inherit it from the postmaster.
static ORIGIN: LazyLock<(Instant, i64)> = LazyLock::new(|| (Instant::now(), wall_clock()));

pub fn init() {
    LazyLock::force(&ORIGIN);
}

fn wall_clock() -> i64 {
    micros(UNIX_EPOCH.elapsed().unwrap_or_default()) - POSTGRES_EPOCH_SECONDS * SECOND
}

/// Microseconds since 2000-01-01 UTC, without the [`correction`]. Safe in a signal handler.
pub fn now() -> i64 {
    ORIGIN.1 + micros(ORIGIN.0.elapsed())
}

/// How far the wall clock has been set since the server's start. Rounded to whole seconds, so that repeated calls agree.
pub fn correction() -> i64 {
    (wall_clock() - now() + SECOND / 2).div_euclid(SECOND) * SECOND
}

/// A duration in the registry's unit.
pub fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Time from `earlier` to `later`, zero if it is negative.
pub fn between(earlier: i64, later: i64) -> Duration {
    Duration::from_micros(u64::try_from(later.saturating_sub(earlier)).unwrap_or(0))
}
