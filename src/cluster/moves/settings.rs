//! Settings of shard moves.

use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use std::time::Duration;

static TIMEOUT: GucSetting<i32> = GucSetting::<i32>::new(6 * 3600);
static LOCK_TIMEOUT: GucSetting<i32> = GucSetting::<i32>::new(500);
static REBALANCE_INTERVAL: GucSetting<i32> = GucSetting::<i32>::new(0);
static REBALANCE_STRATEGY: GucSetting<BackgroundStrategy> =
    GucSetting::<BackgroundStrategy>::new(BackgroundStrategy::Size);

#[derive(Clone, Copy, PostgresGucEnum)]
pub enum BackgroundStrategy {
    #[name = c"by_size"]
    Size,
    #[name = c"by_size_and_load"]
    SizeAndLoad,
}

pub fn define() {
    GucRegistry::define_int_guc(
        c"orochi.shard_move_timeout",
        c"Timeout after which a running shard move is rolled back.",
        c"The value in the session that queues the move applies.",
        &TIMEOUT,
        1,
        i32::MAX,
        GucContext::Suset,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_int_guc(
        c"orochi.shard_move_lock_timeout",
        c"How long a shard move may block statements while it waits for locks.",
        c"The move then lets them continue, and retries.",
        &LOCK_TIMEOUT,
        10,
        600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"orochi.rebalance_interval",
        c"Time between runs of the background rebalancer.",
        c"0 disables it.",
        &REBALANCE_INTERVAL,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_enum_guc(
        c"orochi.rebalance_strategy",
        c"What the background rebalancer evens out.",
        c"",
        &REBALANCE_STRATEGY,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

pub fn rebalance_strategy() -> BackgroundStrategy {
    REBALANCE_STRATEGY.get()
}

pub fn timeout_microseconds() -> i64 {
    i64::from(TIMEOUT.get()) * 1_000_000
}

pub fn lock_timeout() -> Duration {
    Duration::from_millis(LOCK_TIMEOUT.get().unsigned_abs().into())
}

pub fn rebalance_interval() -> Option<Duration> {
    Some(Duration::from_secs(REBALANCE_INTERVAL.get().unsigned_abs().into())).filter(|interval| !interval.is_zero())
}

/// Sets `lock_timeout` until the transaction ends, also for its statements on other nodes.
pub fn limit_lock_waits(limit: Duration) {
    let milliseconds = std::ffi::CString::new(limit.as_millis().to_string()).unwrap_or_default();
    crate::pg::server::set_for_transaction(c"lock_timeout", &milliseconds);
}
