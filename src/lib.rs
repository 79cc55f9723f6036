//! Orochi.
mod ann;
mod approx;
mod audit;
mod clients;
mod cluster;
mod columnar;
mod columnstore;
mod datasets;
mod execution;
mod functions;
mod hooks;
mod hypertable;
mod import;
mod jobs;
mod mirror;
mod monitor;
mod objects;
mod parquet;
mod partitioning;
mod pipelines;
mod planner;
mod replication;
mod status;
mod summaries;
mod tiers;
mod timescale;
mod workers;

use orochi_pg as pg;

pgrx::pg_module_magic!(name, version);

#[global_allocator]
static ALLOCATOR: pg::memory::reserve::Allocator = pg::memory::reserve::Allocator;

/// Called when the library is loaded: by the postmaster if preloaded, else by the first session that needs it.
#[pgrx::pg_guard]
pub extern "C-unwind" fn _PG_init() {
    pg::error::init();
    pg::server::silence_backtraces();
    define_settings();
    pg::server::shmem::init();
    monitor::init();
    // The first to see a transaction end is the last to be asked whether it can: other nodes commit after all else here has been written.
    cluster::init();
    ann::IS_UPGRADING.get_or_init(|| || cluster::metadata::map::cluster_version().is_first());
    columnar::write::stripe_builder::CAN_SHRED
        .get_or_init(|| || cluster::metadata::map::cluster_version() >= cluster::metadata::map::Version::V3);
    columnar::write::stripe_builder::CAN_SEEK
        .get_or_init(|| || cluster::metadata::map::cluster_version() >= cluster::metadata::map::Version::V4);
    columnar::btree::CAN_PACK
        .get_or_init(|| || cluster::metadata::map::cluster_version() >= cluster::metadata::map::Version::V3);
    pg::catalog::whole_table::CHECK.get_or_init(|| cluster::metadata::placement::whole_table::check);
    ann::placement::register();
    columnar::init();
    columnstore::init();
    workers::init();
    audit::init();
    execution::init();
    partitioning::parts::init();
    hypertable::init();
    functions::enum_renames::register();
    jobs::init();
    pipelines::init();
    mirror::init();
    objects::init();
    tiers::init();
    replication::init();
    status::init();
    hooks::init();
    // Last, because it discards the configured values of settings that are not defined yet.
    pg::server::reserve_setting_prefix(c"orochi");
}

/// Runs first, because shared memory sizes and worker registration depend on settings.
fn define_settings() {
    audit::settings::init();
    clients::settings::init();
    cluster::metadata::settings::init();
    columnar::settings::init();
    columnstore::settings::init();
    execution::settings::init();
    hypertable::settings::init();
    jobs::settings::init();
    mirror::settings::init();
    monitor::health::settings::init();
    objects::settings::init();
    pipelines::settings::init();
    planner::settings::init();
    replication::settings::init();
    tiers::settings::init();
    timescale::settings::init();
    workers::settings::init();
}

#[cfg(test)]
pub mod pg_test {
    pub fn setup(_options: Vec<&str>) {}
    pub fn postgresql_conf_options() -> Vec<&'static str> {
        vec!["shared_preload_libraries = 'orochi'"]
    }
}
