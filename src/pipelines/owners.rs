//! Statements on roles that have to reach their pipelines, as they reach jobs.

use super::{as_superuser, catalog};
use crate::audit;
use crate::partitioning::parts::Ownership;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::identity::role_name;
use crate::pg::{server, spi};
use pgrx::datum::DatumWithOid;
use pgrx::prelude::*;
use serde_json::{Value, json};

pub const OWNERSHIP: Ownership = Ownership { forbid_drop, transfer };

fn forbid_drop(roles: Vec<Oid>) {
    let query = "SELECT string_agg(format('owner of pipeline %s (%s)', pipeline_id, name), E'\\n' ORDER BY pipeline_id) FROM orochi.pipelines WHERE owner = ANY ($1)";
    if let Some(pipelines) = as_superuser(|| spi::execute_one::<String>(query, &[roles.into()])) {
        OrochiError::OperationFailed {
            what: "role cannot be dropped because some pipelines depend on it".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: pipelines,
            hint: Some("Use REASSIGN OWNED to transfer the pipelines to another role, or DROP OWNED to delete them."),
        }
        .raise();
    }
}

/// Gives the pipelines of roles to another one, or deletes them. Their processes notice within a second.
fn transfer(roles: Vec<Oid>, new: Option<Oid>) {
    match new {
        Some(new) => {
            let statement = "UPDATE orochi_internal.pipeline SET owner = $2::regrole WHERE owner = ANY ($1)";
            cascade("alter_pipeline", statement, &[roles.into(), new.into()], json!({"owner": role_name(new)}));
        }
        None => {
            let statement = "DELETE FROM orochi_internal.pipeline WHERE owner = ANY ($1)";
            cascade("drop_pipeline", statement, &[roles.into()], json!({"cause": "DROP OWNED"}));
        }
    }
}

/// Runs an UPDATE or DELETE of pipelines that follows from other DDL, and audits it for each of them.
pub fn cascade(action: &str, statement: &str, arguments: &[DatumWithOid], details: Value) {
    server::begin_writing();
    let statement = format!("{statement} RETURNING pipeline_id, name");
    for (id, name) in catalog::query(&statement, arguments, |row| (row.get::<i64>(1), row.get::<String>(2))) {
        audit::transactional(action, |operation| {
            operation.object(&name.unwrap_or_default()).details(json!({"pipeline_id": id})).details(details.clone());
        });
    }
}
