//! Computes when the scheduler must next visit a database.

use crate::pg::spi;
use std::time::Duration;

/// Seconds until the first job is due. A running job is polled for its process and its runtime.
const NEXT: &str = "SELECT LEAST(
    (SELECT EXTRACT(epoch FROM min(next_start) - clock_timestamp()) FROM orochi_internal.job WHERE scheduled),
    (SELECT 10 FROM orochi_internal.job_run WHERE status IN ('starting', 'running') LIMIT 1))::float8";

/// Time until then; `None` without jobs.
pub fn next() -> Option<Duration> {
    Duration::try_from_secs_f64(f64::max(spi::one(NEXT, &[])?, 0.0)).ok()
}
