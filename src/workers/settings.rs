//! Settings of background workers, with the reasons for their defaults.

use crate::pg::server::guc::{int, milliseconds, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};
use std::sync::OnceLock;
use std::thread::available_parallelism;
use std::time::Duration;

/// Detection, signal and restart then fit in 10 seconds.
static WORKER_HEARTBEAT_TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(5_000);
/// 0 detects the CPU count.
static PROCESSORS: GucSetting<i32> = GucSetting::<i32>::new(0);
/// Longer than most reports and dumps take.
static OLD_SNAPSHOT_WARN_MS: GucSetting<i32> = GucSetting::<i32>::new(3_600_000);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    int(
        text(
            c"orochi.processors",
            c"Number of CPUs available to parallel columnar scans and compaction.",
            c"Limits the number of processes. 0 detects the CPU count.",
        ),
        &PROCESSORS,
        0..=1024,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.old_snapshot_warn_ms",
            c"Age above which health() warns about snapshots that prevent the removal of dead rows.",
            c"Covers open and prepared transactions, replication slots, and queries on standbys.",
        ),
        &OLD_SNAPSHOT_WARN_MS,
        1_000..=i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    int(
        text(
            c"orochi.worker_heartbeat_timeout_ms",
            c"Time without a heartbeat after which a background worker is restarted.",
            c"Workers send a heartbeat every second, even while busy.",
        ),
        &WORKER_HEARTBEAT_TIMEOUT_MS,
        2_000..=600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    // Cached here, so that sessions need not ask the operating system.
    detected_cpus();
}

/// `orochi.processors`, or the detected CPU count if it is 0.
pub fn cpus() -> i32 {
    share_of_cpus(1)
}

/// The same for one of several busy servers on this machine, which divide the detected count among them.
pub fn share_of_cpus(servers: i32) -> i32 {
    match PROCESSORS.get() {
        0 => (detected_cpus() / servers.max(1)).max(1),
        count => count,
    }
}

/// Number of CPUs available to this process.
fn detected_cpus() -> i32 {
    static FOUND: OnceLock<i32> = OnceLock::new();
    *FOUND.get_or_init(|| available_parallelism().map_or(1, |count| count.get().try_into().unwrap_or(i32::MAX)))
}

/// `orochi.old_snapshot_warn_ms`.
pub fn old_snapshot_warn() -> Duration {
    milliseconds(&OLD_SNAPSHOT_WARN_MS)
}

/// `orochi.worker_heartbeat_timeout_ms`.
pub fn worker_heartbeat_timeout() -> Duration {
    milliseconds(&WORKER_HEARTBEAT_TIMEOUT_MS)
}
