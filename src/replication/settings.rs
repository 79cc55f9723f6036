//! Settings of logical replication.

use crate::pg::logical::publication::LOG_UNPUBLISHED_CHANGES;
use crate::pg::server::guc;
use pgrx::GucContext;

pub fn init() {
    guc::boolean(
        guc::text(
            c"orochi.log_unpublished_changes",
            c"Logs the changes of all columnar tables while a logical slot may ignore publications.",
            c"If off, plugins such as wal2json get only the changes of columnar tables that are in a publication.",
        ),
        &LOG_UNPUBLISHED_CHANGES,
        GucContext::Sighup,
    );
}
