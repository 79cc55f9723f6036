//! Timestamps in the worker registry.

use crate::pg::types::POSTGRES_EPOCH_SECONDS;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Now, in PostgreSQL's unit: microseconds since 2000-01-01 UTC. Safe in a signal handler.
pub fn now() -> i64 {
    let since_unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    micros(since_unix) - POSTGRES_EPOCH_SECONDS * 1_000_000
}

/// A duration in the registry's unit.
pub fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Time from `earlier` to `later`, zero if it is negative (the clock was set back).
pub fn between(earlier: i64, later: i64) -> Duration {
    Duration::from_micros(u64::try_from(later.saturating_sub(earlier)).unwrap_or(0))
}
