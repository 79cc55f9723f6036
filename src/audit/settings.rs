//! Settings of the audit log.

use crate::pg::server::guc::{self, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};
use std::time::Duration;

static RETENTION: GucSetting<i32> = GucSetting::<i32>::new(90 * 24 * 3600);
pub static EVENTS_PER_USER: GucSetting<i32> = GucSetting::<i32>::new(20_000);

pub fn init() {
    guc::int(
        text(
            c"orochi.audit_retention",
            c"How long events stay in orochi.audit_log.",
            c"The server log is not affected.",
        ),
        &RETENTION,
        1..=i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_S,
    );
    guc::int(
        text(
            c"orochi.audit_events_per_user",
            c"Maximum number of audit events that a node keeps for each user and database.",
            c"The user's oldest events are deleted first.",
        ),
        &EVENTS_PER_USER,
        1..=100_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

pub fn retention() -> Duration {
    Duration::from_secs(RETENTION.get().unsigned_abs().into())
}
