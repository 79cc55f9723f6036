//! Counters, metrics and health checks. Subsystems register their parts; this module knows
//! none of them.

pub mod backups;
pub mod counters;
pub mod health;
pub mod json_query;
pub mod metrics;
pub mod other_backups;
pub mod prometheus;
pub mod read_failures;
mod sql;

use crate::pg::server::shmem;

/// Registers the reports of the module itself. Call once, in `_PG_init`.
pub fn init() {
    other_backups::define_setting();
    shmem::register(&counters::AREA);
    read_failures::register_lock();
    health::pages::FAILURES.register();
    shmem::register(&health::standby_limit::START);
    health::register(health::check_server);
    health::register(health::standby_limit::check);
    health::register(health::certificates::check);
    metrics::register(metrics::measure_counters);
    metrics::register(health::certificates::measure);
}
