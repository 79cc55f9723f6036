//! Settings of hypertables, with the reasons for their defaults.

use crate::pg::server;
use crate::pg::server::guc::{boolean, int, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// With daily chunks, a few hundred cover most queries, and a chunk's indexes fit in memory.
pub const DEFAULT_INTERVAL_HOURS: i32 = 24;
static CHUNK_TIME_INTERVAL_HOURS: GucSetting<i32> = GucSetting::<i32>::new(DEFAULT_INTERVAL_HOURS);

/// Fewer chunks cost little to plan and scan one by one.
static CHUNK_SCAN_THRESHOLD: GucSetting<i32> = GucSetting::<i32>::new(16);

/// Off, because the next retention would drop such rows without a trace.
static IGNORE_SEALED_WRITES: GucSetting<bool> = GucSetting::<bool>::new(false);

/// A setting, so that it reaches other nodes and ends with its transaction.
static RESTORING_HISTORY: GucSetting<bool> = GucSetting::<bool>::new(false);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    int(
        text(
            c"orochi.chunk_time_interval_hours",
            c"Default chunk interval of new hypertables, in hours.",
            c"Used when create_hypertable() is called without an interval.",
        ),
        &CHUNK_TIME_INTERVAL_HOURS,
        1..=87_600,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.chunk_scan_threshold",
            c"Minimum number of chunks for which one scan replaces a scan of each.",
            c"0 gives every chunk its own scan.",
        ),
        &CHUNK_SCAN_THRESHOLD,
        0..=1_000_000,
        GucContext::Userset,
        GucFlags::default(),
    );
    boolean(
        text(
            c"orochi.ignore_sealed_writes",
            c"Allows changes to rows in the sealed buckets of a continuous aggregate.",
            c"The aggregate does not reflect them.",
        ),
        &IGNORE_SEALED_WRITES,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.restoring_history",
            c"Declares that sealed buckets already include the rows being loaded.",
            c"Set automatically while a dump is restored.",
        ),
        &RESTORING_HISTORY,
        GucContext::Userset,
    );
}

/// `orochi.chunk_time_interval_hours`.
pub fn chunk_time_interval_hours() -> i32 {
    CHUNK_TIME_INTERVAL_HOURS.get()
}

/// `orochi.chunk_scan_threshold`; `None` if it is disabled.
pub fn chunk_scan_threshold() -> Option<usize> {
    usize::try_from(CHUNK_SCAN_THRESHOLD.get()).ok().filter(|chunks| *chunks > 0)
}

pub fn ignore_sealed_writes() -> bool {
    IGNORE_SEALED_WRITES.get()
}

pub fn restoring_history() -> bool {
    RESTORING_HISTORY.get()
}

pub fn set_restoring_history(value: bool) {
    if value != restoring_history() {
        server::set_for_transaction(c"orochi.restoring_history", if value { c"on" } else { c"off" });
    }
}
