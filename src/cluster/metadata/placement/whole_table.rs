//! Refuses calls that would take this node's shards for the whole table.

use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant;
use crate::pg::OidExt;
use crate::pg::catalog::{BuiltinType, Function, relations};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use pgrx::PgSqlErrorCode;
use std::collections::BTreeSet;

/// The other nodes that have shards of a table. None if another node has addressed the statement to this one.
pub fn other_owners(table: Oid) -> BTreeSet<NodeId> {
    let is_addressed = participant::is_active() && !participant::is_for_client();
    let Some(map) = map::current().ok().flatten().filter(|_| !is_addressed) else { return BTreeSet::new() };
    let Some(Distribution::Hash { group, .. }) = Distribution::of(table) else { return BTreeSet::new() };
    map.groups.get(&group).into_iter().flatten().copied().filter(|node| *node != map.me).collect()
}

pub fn check(table: Oid, function: &str) {
    let Some(node) = other_owners(table).pop_first() else { return };
    // Until ALTER EXTENSION UPDATE, the policies call these functions for their node's chunks.
    if Function::find(c"orochi", c"local_shards", &[BuiltinType::Regclass.oid()]).is_invalid() {
        return;
    }
    OrochiError::OperationFailed {
        what: format!("{function}() cannot cover all of table {}", relations::sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: format!("Node {node} has shards of it."),
        hint: Some("For this node's part, use orochi.show_local_chunks() or orochi.local_shards(). Reach the other nodes with orochi.run_on_nodes()."),
    }
    .raise()
}
