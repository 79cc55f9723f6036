//! Counters, metrics and health checks. Subsystems register their parts; this module knows
//! none of them.

pub mod counters;
pub mod health;
pub mod metrics;
pub mod prometheus;
mod sql;

use crate::pg::server::shmem;

/// Registers the reports of the module itself. Call once, in `_PG_init`.
pub fn init() {
    shmem::register(&counters::AREA);
    health::register(health::check_server);
    metrics::register(metrics::measure_counters);
}
