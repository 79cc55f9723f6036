//! The cluster's DDL lock: one transaction at a time changes definitions, moves a shard, adds a node or creates a restore point.

use crate::cluster::connection::node_query;
use crate::cluster::map;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, database};
use crate::workers::EXTENSION;

/// Taken on the node with the lowest id.
const LOCK: &str = "SELECT pg_advisory_xact_lock(1869770344, 1)::text";

/// Holds the lock until the transaction ends. Call it before any table is locked.
pub fn acquire() -> Result<(), OrochiError> {
    // Keeps a single server from becoming a cluster meanwhile.
    database::lock_extension(EXTENSION, false);
    let Some(map) = map::current()? else { return Ok(()) };
    // Later catalog queries must see what the previous holder has done.
    server::begin_writing();
    let first = map.nodes.iter().map(|node| node.id).min().unwrap_or(map.me);
    node_query::run(&map, first, LOCK, &[]).map(drop)
}
