//! Statements on roles that have to reach their pipelines, as they reach jobs.

use super::{as_superuser, done};
use crate::jobs::owners::{Change, change};
use crate::pg::error::OrochiError;
use crate::pg::server::database;
use crate::workers;
use pgrx::pg_sys;
use pgrx::prelude::*;

/// Refuses to drop a role that has pipelines.
///
/// # Safety
/// `statement` must be one that concerns [`crate::jobs::owners`].
pub unsafe fn before(statement: *mut pg_sys::Node) {
    // SAFETY: the caller's promise.
    let Change::Drop(roles) = (unsafe { change(statement) }) else { return };
    if !database::has_extension(workers::EXTENSION) {
        return;
    }
    let query = "SELECT string_agg(format('owner of pipeline %s (%s)', pipeline_id, name), E'\\n' ORDER BY pipeline_id) FROM orochi.pipelines WHERE owner = ANY ($1)";
    if let Some(pipelines) = done(as_superuser(|| Spi::get_one_with_args::<String>(query, &[roles.into()]))) {
        OrochiError::NotDone {
            what: "role cannot be dropped because some pipelines depend on it".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: pipelines,
            hint: Some("Use REASSIGN OWNED to transfer the pipelines to another role, or DROP OWNED to delete them."),
        }
        .raise();
    }
}

/// Gives the pipelines of roles to another one, or deletes them. Their processes notice within a second.
///
/// # Safety
/// As for [`before`].
pub unsafe fn after(statement: *mut pg_sys::Node) {
    // SAFETY: the caller's promise.
    let change = unsafe { change(statement) };
    if matches!(change, Change::Drop(_)) || !database::has_extension(workers::EXTENSION) {
        return;
    }
    done(as_superuser(|| match change {
        Change::Reassign(roles, new) => {
            let statement = "UPDATE orochi_internal.pipeline SET owner = $2::regrole WHERE owner = ANY ($1)";
            Spi::run_with_args(statement, &[roles.into(), new.into()])
        }
        Change::Drop(roles) | Change::DropOwned(roles) => {
            Spi::run_with_args("DELETE FROM orochi_internal.pipeline WHERE owner = ANY ($1)", &[roles.into()])
        }
    }));
}
