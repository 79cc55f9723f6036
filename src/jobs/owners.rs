//! Applies DROP ROLE, REASSIGN OWNED and DROP OWNED to jobs, in the current database only.

use super::as_keeper;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::pg_sys::{self, NodeTag};
use crate::pg::server::database;
use crate::workers;
use pgrx::prelude::*;

/// Whether [`before`] and [`after`] have something to do with a kind of statement.
pub fn concerns(tag: NodeTag) -> bool {
    matches!(tag, NodeTag::T_DropRoleStmt | NodeTag::T_DropOwnedStmt | NodeTag::T_ReassignOwnedStmt)
}

/// The OIDs of roles that a statement names, without those that do not exist.
///
/// # Safety
/// `roles` must be a list of RoleSpec.
unsafe fn named(roles: *mut pg_sys::List) -> Vec<pg_sys::Oid> {
    // SAFETY: the caller's promise.
    let found =
        unsafe { pointers::<pg_sys::RoleSpec>(roles).into_iter().map(|role| pg_sys::get_rolespec_oid(role, true)) };
    found.filter(|role| *role != pg_sys::InvalidOid).collect()
}

/// What a statement does to roles.
pub enum Change {
    Drop(Vec<pg_sys::Oid>),
    DropOwned(Vec<pg_sys::Oid>),
    Reassign(Vec<pg_sys::Oid>, pg_sys::Oid),
}

/// Reads a statement.
///
/// # Safety
/// It must be one that [`concerns`] us.
pub unsafe fn change(statement: *mut pg_sys::Node) -> Change {
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        match (*statement).type_ {
            NodeTag::T_DropOwnedStmt => Change::DropOwned(named((*statement.cast::<pg_sys::DropOwnedStmt>()).roles)),
            NodeTag::T_ReassignOwnedStmt => {
                let reassign = &*statement.cast::<pg_sys::ReassignOwnedStmt>();
                Change::Reassign(named(reassign.roles), pg_sys::get_rolespec_oid(reassign.newrole, false))
            }
            _ => Change::Drop(named((*statement.cast::<pg_sys::DropRoleStmt>()).roles)),
        }
    }
}

/// Refuses to drop a role that has jobs.
///
/// # Safety
/// `statement` must be one that [`concerns`] us.
pub unsafe fn before(statement: *mut pg_sys::Node) {
    // SAFETY: the caller's promise.
    let Change::Drop(roles) = (unsafe { change(statement) }) else { return };
    if !database::has_extension(workers::EXTENSION) {
        return;
    }
    let query = "SELECT string_agg(format('owner of job %s (%s)', job_id, proc), E'\\n' ORDER BY job_id) FROM orochi.jobs WHERE owner = ANY ($1)";
    if let Some(jobs) = done(as_keeper(|| Spi::get_one_with_args::<String>(query, &[roles.into()]))) {
        OrochiError::NotDone {
            what: "role cannot be dropped because some jobs depend on it".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: jobs,
            hint: Some("Use REASSIGN OWNED to transfer the jobs to another role, or DROP OWNED to delete them."),
        }
        .raise();
    }
}

/// Gives the jobs of roles to another one, or deletes them, after PostgreSQL has done so with what else they own.
///
/// # Safety
/// As for [`before`].
pub unsafe fn after(statement: *mut pg_sys::Node) {
    // SAFETY: the caller's promise.
    let (roles, new) = match unsafe { change(statement) } {
        Change::Drop(_) => return,
        Change::DropOwned(roles) => (roles, None),
        Change::Reassign(roles, new) => (roles, Some(new)),
    };
    if !database::has_extension(workers::EXTENSION) {
        return;
    }
    done(as_keeper(|| match new {
        Some(new) => {
            let statement = "UPDATE orochi_internal.job SET owner = $2::regrole WHERE owner = ANY ($1)";
            Spi::run_with_args(statement, &[roles.into(), new.into()])
        }
        None => {
            let statement = "DELETE FROM orochi_internal.job WHERE job_id IN (SELECT job_id FROM orochi.jobs WHERE owner = ANY ($1))";
            Spi::run_with_args(statement, &[roles.into()])
        }
    }));
}
