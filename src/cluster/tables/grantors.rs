//! Gives copied privileges their original grantors, so that REVOKE ... CASCADE has the same effect on every node.
//!
//! Other nodes first get all privileges from the owner. Each one that came from another role is then granted again as that role,
//! and the owner's duplicate is revoked.

use super::SYSTEM;
use super::ddl_propagation::run_on;
use super::shared_object::SharedObject;
use crate::cluster::connection;
use crate::cluster::map::{self, NodeId};
use crate::pg::catalog::Object;
use crate::pg::error::{OrRaise, done};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use pgrx::{Spi, spi};

/// The statements in order, each with the role that runs it, for the relations and routines `$1`, or for all objects if that is NULL.
const STATEMENTS: &str = include_str!("grantors.sql");

struct Grant {
    object: Object,
    role: Oid,
    statement: String,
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
    // SAFETY: within a transaction that writes, whose changes the query has to see.
    unsafe { pg_sys::CommandCounterIncrement() };
    let grants = done(server::with_system_names(|| read(objects)));
    for node in nodes {
        for Grant { object, role, statement } in &grants {
            if SharedObject::of(*object).is_some_and(|object| object.exists_on(node)) {
                let run = || connection::to(node).and_then(|link| run_on(&link, statement, SYSTEM)).or_raise();
                if let Err(failure) = subtransaction::attempt(|| server::as_user(*role, run)) {
                    failure.raise_as(format!("could not run {statement} as its grantor on node {node}"));
                }
            }
        }
    }
}

fn read(objects: Option<Vec<Oid>>) -> Result<Vec<Grant>, spi::Error> {
    let read = |row: spi::SpiHeapTupleData| {
        let oid = |column| row.get::<Oid>(column).map(Option::unwrap_or_default);
        Ok(Grant { object: (oid(1)?, oid(2)?), role: oid(3)?, statement: row.get(4)?.unwrap_or_default() })
    };
    Spi::connect(|client| client.select(STATEMENTS, None, &[objects.into()])?.map(read).collect())
}
