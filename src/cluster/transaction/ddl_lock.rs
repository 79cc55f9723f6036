//! The cluster's DDL lock: one transaction at a time changes definitions, or adds or removes a node.
//!
//! A shard move can take hours, so it has a lock of its own. DDL waits for that one first, and meanwhile does not block what is
//! independent of moves.
//!
//! DDL can take hours too, so restore points do not wait for it. They share the membership lock, which fixes the set of nodes.

use crate::cluster::metadata::map::{self, ClusterMap, NodeId, Version};
use crate::cluster::metadata::removal;
use crate::cluster::transport::node_query;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, database};
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::ids::SubXid;
use crate::workers::EXTENSION;

const DDL: &str = "pg_advisory_xact_lock(1869770344, 1)::text";
const MOVE: &str = "pg_advisory_xact_lock(1869770344, 2)::text";
const NO_MOVE: &str = "pg_advisory_xact_lock_shared(1869770344, 2)::text";
const MEMBERSHIP: &str = "pg_advisory_xact_lock(1869770344, 3)::text";
const FIXED_MEMBERSHIP: &str = "SELECT pg_advisory_xact_lock_shared(1869770344, 3)::text";

thread_local! {
    static EXCLUDES_MOVES: PerTransaction<bool> = PerTransaction::default();
}

/// Excludes other DDL and shard moves until the transaction ends. Call it before any table is locked.
pub fn acquire() -> Result<(), OrochiError> {
    lock(&[NO_MOVE, DDL])?;
    // A subtransaction may release the lock again.
    if SubXid::current() == SubXid::TOP {
        PerTransaction::set(&EXCLUDES_MOVES, true);
    }
    Ok(())
}

/// Whether no shard move can run until this transaction ends.
pub fn excludes_moves() -> bool {
    PerTransaction::get(&EXCLUDES_MOVES)
}

/// The same for an operation that can run during a shard move.
pub fn acquire_allowing_moves() -> Result<(), OrochiError> {
    lock(&[DDL])
}

/// Excludes the callers of [`acquire`]. On older nodes, those take only the DDL lock.
pub fn acquire_for_move() -> Result<(), OrochiError> {
    if map::cluster_version() < Version::V2 { lock(&[MOVE, DDL]) } else { lock(&[MOVE]) }
}

/// Excludes restore points. Call it after [`acquire`], so that they continue while that waits.
pub fn acquire_for_membership_change() -> Result<(), OrochiError> {
    lock(&[MEMBERSHIP])
}

/// Excludes `add_node` and `remove_node`. On older nodes, those take only the DDL lock.
pub fn acquire_for_restore_point() -> Result<(), OrochiError> {
    let mut locked_node = None;
    // `lock` is not used, because its lock on the extension would queue behind an `add_node` that waits for DDL.
    while let Some(map) = map::current()?.filter(|map| map.cluster_version >= Version::V4) {
        // The node that has granted the lock may have been removed during the wait.
        let node = lock_node(&map);
        if locked_node == Some(node) {
            return Ok(());
        }
        node_query::run(&map, node, FIXED_MEMBERSHIP, &[])?;
        locked_node = Some(node);
    }
    lock(&[DDL])
}

/// The node that grants these locks.
pub fn lock_node(map: &ClusterMap) -> NodeId {
    map.nodes.iter().map(|node| node.id).min().unwrap_or(map.me)
}

/// Takes the locks in order, on the node with the lowest id.
fn lock(locks: &[&str]) -> Result<(), OrochiError> {
    // Keeps a single server from becoming a cluster meanwhile.
    database::lock_extension(EXTENSION, false);
    let Some(map) = map::current()? else { return removal::check() };
    // Later catalog queries must see what the previous holder has done.
    server::begin_writing();
    node_query::run(&map, lock_node(&map), &format!("SELECT {}", locks.join(", ")), &[]).map(drop)
}
