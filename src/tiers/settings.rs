//! Settings of storage tiers, with the reasons for their defaults.

use crate::pg::server::guc::{int, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// Most updates affect the last day's rows.
static HOT_THRESHOLD_HOURS: GucSetting<i32> = GucSetting::<i32>::new(24);
static WARM_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(7);
/// Data older than a quarter is rarely read.
static COLD_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(90);
/// Opt-in, because queries fail on frozen chunks.
static FROZEN_THRESHOLD_DAYS: GucSetting<i32> = GucSetting::<i32>::new(-1);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    let ages = [
        (
            text(
                c"orochi.hot_threshold_hours",
                c"Minimum age in hours before a tiering policy moves a chunk.",
                c"Counts from the end of the chunk's time range, and overrides the other thresholds.",
            ),
            &HOT_THRESHOLD_HOURS,
            0,
        ),
        (
            text(
                c"orochi.warm_threshold_days",
                c"Age in days at which a tiering policy converts a chunk to columnar.",
                c"Counts from the end of the chunk's time range.",
            ),
            &WARM_THRESHOLD_DAYS,
            0,
        ),
        (
            text(
                c"orochi.cold_threshold_days",
                c"Age in days at which a tiering policy moves a chunk to S3.",
                c"-1 means never.",
            ),
            &COLD_THRESHOLD_DAYS,
            -1,
        ),
        (
            text(
                c"orochi.frozen_threshold_days",
                c"Age in days at which a tiering policy freezes a chunk.",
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
