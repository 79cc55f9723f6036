//! Settings of standbys and failover.

use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting};
use std::ffi::{CStr, CString};
use std::time::Duration;

static MACHINE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
/// Longer than a Raft election, which the same failure may cause.
static FAILOVER_TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(3_000);
/// Avoids failing back to a flapping machine.
static FAILBACK_DELAY_S: GucSetting<i32> = GucSetting::<i32>::new(60);
pub static REQUIRE_STANDBY: GucSetting<bool> = GucSetting::<bool>::new(false);
pub static NOFAILOVER: GucSetting<bool> = GucSetting::<bool>::new(false);
pub static PRESERVE_LOGICAL_SLOTS: GucSetting<bool> = GucSetting::<bool>::new(true);
pub static FENCING: GucSetting<bool> = GucSetting::<bool>::new(true);

pub(super) fn define() {
    let plain = GucFlags::default();
    GucRegistry::define_string_guc(
        c"orochi.machine",
        c"Name of the machine that this server runs on.",
        c"Each machine has one vote in a cluster with standbys. Empty means the host name.",
        &MACHINE,
        GucContext::Sighup,
        plain,
    );
    GucRegistry::define_int_guc(
        c"orochi.failover_timeout",
        c"Time after which an unreachable primary is replaced by its standby.",
        c"A primary stops waiting for an unreachable standby after two thirds of this time.",
        &FAILOVER_TIMEOUT_MS,
        1_000,
        3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"orochi.failback_delay",
        c"How long the old primary must be an in-sync standby before failback.",
        c"-1 disables failback.",
        &FAILBACK_DELAY_S,
        -1,
        604_800,
        GucContext::Sighup,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_bool_guc(
        c"orochi.require_standby",
        c"Makes commits wait for a standby even while none is reachable.",
        c"Applies to nodes that have a registered standby.",
        &REQUIRE_STANDBY,
        GucContext::Sighup,
        plain,
    );
    GucRegistry::define_bool_guc(
        c"orochi.nofailover",
        c"Prevents the promotion of this standby.",
        c"It is the synchronous standby only while no other is available.",
        &NOFAILOVER,
        GucContext::Sighup,
        plain,
    );
    GucRegistry::define_bool_guc(
        c"orochi.preserve_logical_slots",
        c"Makes switchover() refuse to lose a logical replication slot.",
        c"An automatic failover proceeds in any case.",
        &PRESERVE_LOGICAL_SLOTS,
        GucContext::Suset,
        plain,
    );
    GucRegistry::define_bool_guc(
        c"orochi.fencing",
        c"Prevents a superseded primary from acknowledging statements.",
        c"For testing only: without it, a failover loses committed transactions.",
        &FENCING,
        GucContext::Sighup,
        plain,
    );
}

pub fn machine() -> String {
    let name = MACHINE.get().filter(|name| !name.is_empty()).unwrap_or_else(|| {
        let mut buffer = [0u8; 256];
        // SAFETY: the length is that of the buffer, less a byte that terminates a truncated name.
        unsafe { libc::gethostname(buffer.as_mut_ptr().cast(), buffer.len() - 1) };
        CStr::from_bytes_until_nul(&buffer).unwrap_or_default().into()
    });
    name.to_string_lossy().into_owned()
}

pub fn failover_timeout() -> Duration {
    Duration::from_millis(FAILOVER_TIMEOUT_MS.get().unsigned_abs().into())
}

pub fn failback_delay() -> Option<Duration> {
    FAILBACK_DELAY_S.get().try_into().ok().map(Duration::from_secs)
}
