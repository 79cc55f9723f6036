//! Applies DROP ROLE, REASSIGN OWNED and DROP OWNED to jobs, in the current database only.

use super::as_catalog_owner;
use crate::partitioning::parts::Ownership;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;
use pgrx::prelude::*;

pub const OWNERSHIP: Ownership = Ownership { forbid_drop, transfer };

fn forbid_drop(roles: Vec<Oid>) {
    let query = "SELECT string_agg(format('owner of job %s (%s)', job_id, proc), E'\\n' ORDER BY job_id) FROM orochi.jobs WHERE owner = ANY ($1)";
    if let Some(jobs) = as_catalog_owner(|| spi::execute_one::<String>(query, &[roles.into()])) {
        OrochiError::OperationFailed {
            what: "role cannot be dropped because some jobs depend on it".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: jobs,
            hint: Some("Use REASSIGN OWNED to transfer the jobs to another role, or DROP OWNED to delete them."),
        }
        .raise();
    }
}

fn transfer(roles: Vec<Oid>, new: Option<Oid>) {
    as_catalog_owner(|| match new {
        Some(new) => {
            let statement = "UPDATE orochi_internal.job SET owner = $2::regrole WHERE owner = ANY ($1)";
            spi::run_with(statement, &[roles.into(), new.into()])
        }
        None => {
            let statement = "DELETE FROM orochi_internal.job WHERE job_id IN (SELECT job_id FROM orochi.jobs WHERE owner = ANY ($1))";
            spi::run_with(statement, &[roles.into()])
        }
    });
}
