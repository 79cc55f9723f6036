//! Settings of the load statistics.

use crate::pg::server::guc::{boolean, text};
use pgrx::guc::{GucContext, GucSetting};

static TRACK_LOAD: GucSetting<bool> = GucSetting::<bool>::new(true);

pub fn define() {
    let description = text(
        c"orochi.track_load",
        c"Counts statements and their execution time for each shard and for the busiest distribution keys.",
        c"",
    );
    boolean(description, &TRACK_LOAD, GucContext::Sighup);
}

#[inline]
pub fn is_tracking() -> bool {
    TRACK_LOAD.get()
}
