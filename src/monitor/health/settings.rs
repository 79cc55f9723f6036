//! Settings of the health checks.

use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};

#[derive(Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
enum Scope {
    #[name = c"cluster"]
    Cluster,
    #[name = c"server"]
    Server,
}

static SCOPE: GucSetting<Scope> = GucSetting::<Scope>::new(Scope::Cluster);
/// The default `max_wal_size`, by which WAL alone can grow between checkpoints.
static DISK_FREE_WARN_MB: GucSetting<i32> = GucSetting::<i32>::new(1024);

pub fn init() {
    GucRegistry::define_enum_guc(
        c"orochi.health_scope",
        c"Servers that orochi.health() checks.",
        c"With \"server\", it opens no connection to other servers.",
        &SCOPE,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"orochi.disk_free_warn_mb",
        c"Free disk space below which orochi.health() warns.",
        c"0 disables the check.",
        &DISK_FREE_WARN_MB,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
}

pub fn covers_cluster() -> bool {
    SCOPE.get() == Scope::Cluster
}

pub fn disk_free_warn_mb() -> u64 {
    DISK_FREE_WARN_MB.get().unsigned_abs().into()
}
