//! Settings of hypertables, with the reasons for their defaults.

use crate::pg::server::guc::{int, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// With daily chunks, a few hundred cover most queries, and a chunk's indexes fit in memory.
static CHUNK_TIME_INTERVAL_HOURS: GucSetting<i32> = GucSetting::<i32>::new(24);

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
}

/// `orochi.chunk_time_interval_hours`.
pub fn chunk_time_interval_hours() -> i32 {
    CHUNK_TIME_INTERVAL_HOURS.get()
}
