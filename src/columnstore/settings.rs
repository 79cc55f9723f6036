//! Settings of columnstore indexes, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, int, milliseconds, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};
use std::time::Duration;

static MAINTENANCE_ENABLED: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Changed blocks are read from the heap meanwhile, so a delay costs only speed.
static NAPTIME_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    boolean(
        text(
            c"orochi.columnstore_maintenance_enabled",
            c"Refreshes columnstore indexes in the background.",
            c"This includes vacuuming their tables.",
        ),
        &MAINTENANCE_ENABLED,
        GucContext::Sighup,
    );
    int(
        text(
            c"orochi.columnstore_naptime_ms",
            c"Delay between checks of a database's columnstore indexes.",
            c"Parts of a table that keep changing wait up to 256 times as long for a refresh.",
        ),
        &NAPTIME_MS,
        10..=3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
}

/// `orochi.columnstore_maintenance_enabled`.
pub fn maintenance_enabled() -> bool {
    MAINTENANCE_ENABLED.get()
}

/// `orochi.columnstore_naptime_ms`.
pub fn naptime() -> Duration {
    milliseconds(&NAPTIME_MS)
}
