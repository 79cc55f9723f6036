//! `timescaledb.license`, which clients read to find out whether they can use compression.

use crate::pg::server::session_settings;
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};

#[derive(Clone, Copy, PostgresGucEnum)]
enum Edition {
    #[name = c"apache"]
    Apache,
    #[name = c"timescale"]
    Timescale,
}

static EDITION: GucSetting<Edition> = GucSetting::<Edition>::new(Edition::Timescale);

pub fn init() {
    // The real library fails to load if one of its settings is already defined.
    if session_settings::get(c"shared_preload_libraries").contains("timescaledb") {
        return;
    }
    GucRegistry::define_enum_guc(
        c"timescaledb.license",
        c"Feature flag for TimescaleDB clients: timescale tells them that compression is available.",
        c"It affects neither Orochi's features nor its license.",
        &EDITION,
        GucContext::Suset,
        GucFlags::NO_SHOW_ALL,
    );
}
