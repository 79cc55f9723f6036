//! A node's *stream*: the changes that its logical replication slots deliver. Each row of the cluster is in exactly one stream.

use super::definition::{self, Distribution};
use super::map::{self, ClusterMap, NodeId, Version};
use super::settings;
use crate::clients;
use crate::pg::catalog::{relations::sql_name, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::session_state::CatalogCache;
use crate::pg::{logical, server};
use std::collections::BTreeSet;
use std::rc::Rc;

pub const SUBSCRIPTION_HINT: &str =
    "Use orochi.create_mirror(), which writes to all nodes, or subscribe with a local table.";

/// The map, if there are several streams. Version 0.3.0 has no rules for them.
pub fn cluster() -> Option<Rc<ClusterMap>> {
    map::current().ok()?.filter(|map| map.nodes.len() > 1 && map.cluster_version >= Version::V2)
}

/// The node that publishes reference tables. A new node never has the lowest ID.
pub fn first_node(map: &ClusterMap) -> NodeId {
    map.nodes.iter().map(|node| node.id).min().unwrap_or(map.me)
}

/// The nodes that publish a table of this node.
pub fn nodes_of(map: &ClusterMap, table: Oid) -> BTreeSet<NodeId> {
    match Distribution::of(table) {
        None => [map.me].into(),
        Some(Distribution::Reference) => [first_node(map)].into(),
        Some(Distribution::Hash { group, .. }) => map.groups.get(&group).into_iter().flatten().copied().collect(),
    }
}

/// Whether another node publishes all of a table.
pub fn is_published_elsewhere(table: Oid) -> Result<bool, OrochiError> {
    thread_local!(static IS_REFERENCE: CatalogCache<bool> = const { CatalogCache::for_relations() });
    if !CatalogCache::get(&IS_REFERENCE, table, || Distribution::of(table) == Some(Distribution::Reference)) {
        return Ok(unsharded::is_remote(table));
    }
    // A removed node may still have undecoded changes, which the first node has published.
    Ok(map::current()?.map_or_else(super::removal::is_former_database, |map| {
        map.cluster_version >= Version::V2 && map.me != first_node(&map)
    }))
}

/// Refuses to decode a published table of the cluster on a standby.
pub fn check_decoding(table: Oid) -> Result<(), OrochiError> {
    thread_local!(static IS_PUBLISHED: CatalogCache<bool> = const { CatalogCache::for_relations() });
    let compute = || is_shared(table) && logical::publication::is_published(table);
    if !server::in_recovery() || !CatalogCache::get(&IS_PUBLISHED, table, compute) || cluster().is_none() {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: format!(
            "cannot decode the changes of table {} on a standby",
            sql_name(definition::table_of_shard(table).unwrap_or(table))
        ),
        sqlstate: pgrx::PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "Shard moves wait only for the slots of primaries, so changes could arrive out of order.".into(),
        hint: Some("Connect the consumer to the node's primary."),
    })
}

/// Whether a relation is a distributed or reference table, or a part of one.
pub fn is_shared(table: Oid) -> bool {
    Distribution::of(definition::table_of_shard(table).unwrap_or(table)).is_some()
}

fn is_requested() -> bool {
    logical::is_replication_connection() || is_confirmed()
}

/// Whether the session has said that it wants only this node's rows.
pub fn is_confirmed() -> bool {
    settings::read_scope() == settings::Scope::Node
}

/// Whether this session reads a table for the initial contents of this node's stream.
pub fn is_initial_copy(table: Oid) -> bool {
    is_requested() || clients::is_debezium() && cluster().is_some() && logical::publication::is_published(table)
}

/// Called while an initial copy is planned.
pub fn warn_unless_requested(table: Oid) {
    if !is_requested() {
        clients::report_omission(
            pgrx::PgLogLevel::WARNING,
            format!("Debezium's snapshot of table {} omits the rows that other nodes publish", sql_name(table)),
            "Set orochi.read_scope = node to confirm this, or orochi.recognize_debezium = off to read all rows.",
        );
    }
}

/// Whether a write below the planner, as by a subscription, would miss some of a table's nodes.
pub fn spans_other_nodes(table: Oid) -> bool {
    matches!(map::current(), Ok(Some(map)) if map.nodes.len() > 1)
        && unsharded::rows(table).map_or_else(|| is_shared(table), |rows| rows == unsharded::Rows::Elsewhere)
}
