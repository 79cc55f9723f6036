//! Starts the shard mover.

use super::progress;
use crate::cluster::membership::directory::Directory;
use crate::pg::catalog::roles;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::database;
use crate::pg::server::identity::role_oid;
use crate::pg::server::worker::WorkerSpec;
use pgrx::prelude::*;

/// The superuser who exists on all nodes.
pub fn cluster_user() -> Oid {
    Directory::default().identity().map_or(roles::BOOTSTRAP_SUPERUSER, |identity| role_oid(Some(&identity.user)))
}

/// Starts the process unless it is running.
pub fn start() -> Result<(), OrochiError> {
    let argument = u64::from(database::current().to_u32()) << 32 | u64::from(cluster_user().to_u32());
    let spec = WorkerSpec { kind: "orochi shard mover", function: "orochi_shard_mover_main", argument };
    if progress::mover().is_some() || spec.start_now() {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: "could not start the shard mover".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_CONFIGURATION_LIMIT_EXCEEDED,
        detail: "All background worker slots are in use.".into(),
        hint: Some("Raise max_worker_processes."),
    })
}
