//! The cluster's DDL lock: one transaction at a time changes definitions, adds a node or creates a restore point.
//!
//! A shard move can take hours, so it has a lock of its own. DDL waits for that one first, and meanwhile does not block what is
//! independent of moves.

use crate::cluster::connection::node_query;
use crate::cluster::map::{self, Version};
use crate::cluster::removal;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, database};
use crate::workers::EXTENSION;

const DDL: &str = "pg_advisory_xact_lock(1869770344, 1)::text";
const MOVE: &str = "pg_advisory_xact_lock(1869770344, 2)::text";
const NO_MOVE: &str = "pg_advisory_xact_lock_shared(1869770344, 2)::text";

/// Excludes other DDL and shard moves until the transaction ends. Call it before any table is locked.
pub fn acquire() -> Result<(), OrochiError> {
    lock(&[NO_MOVE, DDL])
}

/// The same for an operation that can run during a shard move.
pub fn acquire_allowing_moves() -> Result<(), OrochiError> {
    lock(&[DDL])
}

/// Excludes the callers of [`acquire`]. On older nodes, those take only the DDL lock.
pub fn acquire_for_move() -> Result<(), OrochiError> {
    if map::cluster_version() < Version::V2 { lock(&[MOVE, DDL]) } else { lock(&[MOVE]) }
}

/// Takes the locks in order, on the node with the lowest id.
fn lock(locks: &[&str]) -> Result<(), OrochiError> {
    // Keeps a single server from becoming a cluster meanwhile.
    database::lock_extension(EXTENSION, false);
    let Some(map) = map::current()? else { return removal::check() };
    // Later catalog queries must see what the previous holder has done.
    server::begin_writing();
    let first = map.nodes.iter().map(|node| node.id).min().unwrap_or(map.me);
    node_query::run(&map, first, &format!("SELECT {}", locks.join(", ")), &[]).map(drop)
}
