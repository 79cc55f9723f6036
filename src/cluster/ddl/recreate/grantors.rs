//! Gives copied privileges their original grantors, so that REVOKE ... CASCADE has the same effect on every node.
//!
//! Other nodes first get all privileges from the owner. Each one that came from another role is then granted again as that role,
//! and the owner's duplicate is revoked.

use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::{ask, run_on};
use crate::cluster::ddl::utility::shared_object::SharedObject;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transport::{self, Link};
use crate::pg::catalog::Object;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use std::ffi::CString;

/// The statements in order, each with the role that runs it, for the relations and routines `$1`, or for all objects if that is NULL.
const STATEMENTS: &str = include_str!("grantors.sql");

struct Grant {
    object: Object,
    role: Oid,
    statement: String,
    /// An array literal.
    schemas: String,
}

impl Grant {
    /// The role may have lost USAGE on a schema since. It gets that for this one statement, which no other transaction sees.
    fn run_on(&self, link: &Link) -> Result<(), OrochiError> {
        const HIDDEN: &str =
            "SELECT s::text FROM unnest($1::regnamespace[]) s WHERE NOT has_schema_privilege($2::name, s, 'USAGE')";
        let role = server::as_user(self.role, server::user_name);
        let hidden = ask(link, HIDDEN, &[&self.schemas, &role].map(|text| CString::new(text.as_str()).ok()))?;
        let change = |verb: &str, preposition: &str| {
            let statement =
                |schema| format!("{verb} USAGE ON SCHEMA {schema} {preposition} {}", spi::quote_identifier(&role));
            hidden.iter().try_for_each(|schema| server::as_superuser(|| run_on(link, &statement(schema), SYSTEM)))
        };
        change("GRANT", "TO")?;
        server::as_user(self.role, || run_on(link, &self.statement, SYSTEM))?;
        change("REVOKE", "FROM")
    }
}

/// For a node that has just received all shared objects.
pub fn restore_all(node: NodeId) {
    restore([node], None);
}

/// For relations and routines that the other nodes have just received.
pub fn restore_on_others(objects: Vec<Oid>) {
    if let Some(map) = map::current().or_raise().filter(|_| !objects.is_empty()) {
        restore(map.others().map(|node| node.id), Some(objects));
    }
}

fn restore(nodes: impl IntoIterator<Item = NodeId>, objects: Option<Vec<Oid>>) {
    server::next_command();
    let grants = server::with_system_names(|| read(objects));
    for node in nodes {
        for grant @ Grant { object, statement, .. } in &grants {
            if SharedObject::of(*object).is_some_and(|object| object.exists_on(node)) {
                let run = || transport::to(node).and_then(|link| grant.run_on(&link)).or_raise();
                if let Err(failure) = subtransaction::attempt(run) {
                    failure.raise_as(format!("could not run {statement} as its grantor on node {node}"));
                }
            }
        }
    }
}

fn read(objects: Option<Vec<Oid>>) -> Vec<Grant> {
    spi::rows(STATEMENTS, &[objects.into()], |row| {
        let object = (row.value(1), row.value(2));
        Some(Grant { object, role: row.value(3), statement: row.value(4), schemas: row.value(5) })
    })
}
