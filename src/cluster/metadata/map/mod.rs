//! The cluster map: nodes and shard placements.
//!
//! Every node stores it in a file, which is replaced atomically when Raft commits a change.

mod file;

pub use file::*;
pub use orochi_raft::map::{ClusterMap, Node, NodeId, moves};
pub use orochi_raft::version::Version;

use crate::pg::error::OrochiError;
use crate::pg::server;
use orochi_raft::peers::Peers;
use pgrx::PgSqlErrorCode;

/// The map of a standalone server, which holds all shards of these groups.
pub fn alone(groups: impl IntoIterator<Item = (String, u32)>) -> ClusterMap {
    let node = Node { id: 1, host: "localhost".into(), port: server::port(), epoch: 0 };
    let groups = groups.into_iter().map(|(group, shards)| (group, vec![1; shards as usize]));
    ClusterMap {
        me: 1,
        nodes: vec![node],
        groups: groups.collect(),
        cluster_version: Version::CURRENT,
        ..ClusterMap::default()
    }
}

/// The map and the ID of a node, for a function that takes one as an argument.
pub fn with_node(node: i32) -> Result<(std::rc::Rc<ClusterMap>, NodeId), OrochiError> {
    let found = current()?.zip(NodeId::try_from(node).ok()).filter(|(map, node)| map.node(*node).is_some());
    let hint = "orochi.nodes lists all nodes.";
    found.ok_or_else(|| OrochiError::NoSuchObject { what: format!("node {node} does not exist"), hint })
}

/// The coordinator must have routed its statement with this node's placements.
pub fn check_version(map: &ClusterMap, routed: u64) -> Result<(), OrochiError> {
    if map.stands_for(routed) || routed > map.version && awaited(routed)?.is_some_and(|map| map.stands_for(routed)) {
        return Ok(());
    }
    Err(stale(map, routed))
}

/// A write to a reference table must also know of all nodes.
pub fn check_nodes(map: &ClusterMap, routed: u64) -> Result<(), OrochiError> {
    if routed < map.moves.joined_at { Err(stale(map, routed)) } else { check_version(map, routed) }
}

fn stale(map: &ClusterMap, routed: u64) -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not execute the statement due to a concurrent change of the cluster map".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: format!(
            "The statement was routed with version {routed} of the cluster map, but this node has version {}.",
            map.version
        ),
        hint: Some("Retry the statement."),
    }
}

/// The protocol version of this server's cluster, in any database. Check it before writing or sending anything that
/// an older node or standby could not read. A standalone server has the current version.
pub fn cluster_version() -> Version {
    match of_server() {
        Ok(Some(map)) => map.cluster_version,
        // Witnesses, joining nodes and copies have no valid map.
        Ok(None) => Peers::read().map_or(Version::CURRENT, |peers| peers.cluster_version),
        Err(_) => Peers::read().unwrap_or_default().cluster_version,
    }
}
