//! Statements on roles and on the extension. None of them drops a mirror, which would leave its slot on the source.

use super::catalog::{self, Mirror};
use super::supervisor;
use crate::partitioning::parts::{FollowUp, Ownership};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::string;
use crate::pg::node::{NodeRef, items};
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use pgrx::PgSqlErrorCode;

pub const OWNERSHIP: Ownership = Ownership { forbid_drop, transfer };

/// `None` stands for all roles.
fn owned_by(roles: Option<Vec<Oid>>) -> Vec<String> {
    let query = "SELECT to_json(name) FROM orochi_internal.mirror WHERE $1 IS NULL OR owner = ANY ($1) ORDER BY name";
    if catalog::is_installed() { catalog::query(query, &[roles.into()]) } else { Vec::new() }
}

fn forbid(what: &str, roles: Option<Vec<Oid>>) {
    if let Some(name) = owned_by(roles).first() {
        OrochiError::OperationFailed {
            what: format!("cannot drop {what} because mirror \"{name}\" depends on it"),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: "The mirror's replication slot would be left on its source.".into(),
            hint: Some("Call orochi.drop_mirror() first. REASSIGN OWNED gives a mirror to another role."),
        }
        .raise();
    }
}

fn forbid_drop(roles: Vec<Oid>) {
    forbid("the role or what it owns", Some(roles));
}

fn transfer(roles: Vec<Oid>, new: Option<Oid>) {
    let Some(new) = new else { return forbid_drop(roles) };
    for name in owned_by(Some(roles)) {
        let mirror = server::as_superuser(|| Mirror::lock(&name));
        supervisor::restart(&mirror);
        mirror.update("owner = $1", &[new.into()]);
    }
}

pub fn follow(statement: NodeRef, _: &mut FollowUp) {
    if let Some(drop) = statement.as_drop().filter(|drop| drop.is_for_extensions())
        && items!(drop.objects, String).any(|name| string!(name.sval).as_deref() == Some("orochi"))
    {
        forbid("extension orochi", None);
    }
}
