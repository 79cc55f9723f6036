//! Settings of storage tiers, with the reasons for their defaults.

use crate::pg::server::guc::{int, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// What is written to again is mostly of the last day.
static HOT_THRESHOLD_HOURS: GucSetting<i32> = GucSetting::<i32>::new(24);
static WARM_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(7);
/// A quarter: what is older is read now and then.
static COLD_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(90);
/// Statements fail on what is frozen, so somebody has to ask for it.
static FROZEN_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(-1);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    let ages = [
        (
            text(
                c"orochi.hot_threshold_hours",
                c"Hours for which tiering policies leave a chunk alone.",
                c"They count from the end of the chunk's time, whatever the other thresholds say.",
            ),
            &HOT_THRESHOLD_HOURS,
            0,
        ),
        (
            text(
                c"orochi.warm_threshold_days",
                c"Days after which tiering policies make a chunk columnar.",
                c"They count from the end of the chunk's time.",
            ),
            &WARM_THRESHOLD_DAYS,
            0,
        ),
        (
            text(
                c"orochi.cold_threshold_days",
                c"Days after which tiering policies move a chunk to the object store.",
                c"-1 means never.",
            ),
            &COLD_THRESHOLD_DAYS,
            -1,
        ),
        (
            text(
                c"orochi.frozen_threshold_days",
                c"Days after which tiering policies freeze a chunk.",
                c"-1 means never.",
            ),
            &FROZEN_THRESHOLD_DAYS,
            -1,
        ),
    ];
    for (text, setting, least) in ages {
        int(text, setting, least..=1_000_000, GucContext::Userset, GucFlags::default());
    }
}
