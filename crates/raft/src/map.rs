//! The cluster map: nodes and shard placements.

pub mod moves;

use crate::version::Version;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of a node. It stays the same when another server takes over.
pub type NodeId = u32;

/// A node as others reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub host: String,
    pub port: u16,
    /// Increases whenever another server becomes this node, by failover or from a backup.
    #[serde(default)]
    pub epoch: u64,
}

/// What the cluster has agreed on, and which node this server is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMap {
    /// Grows with each change.
    pub version: u64,
    /// So many of the last changes leave statements for earlier versions valid, except as `moves` says.
    #[serde(default)]
    pub additions: u64,
    /// The node that reads this.
    pub me: NodeId,
    /// The database that is distributed: there is one on a server.
    pub database: String,
    pub nodes: Vec<Node>,
    /// For each colocation group the node of every shard, by the remainder of its partition.
    pub groups: BTreeMap<String, Vec<NodeId>>,
    #[serde(default)]
    pub moves: moves::Moves,
    #[serde(default, skip_serializing_if = "Version::is_first")]
    pub cluster_version: Version,
}

impl ClusterMap {
    /// All nodes but this one.
    pub fn others(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.id != self.me)
    }

    /// Whether all that the map of a version has said still holds.
    pub fn stands_for(&self, version: u64) -> bool {
        self.version.checked_sub(version).is_some_and(|changes| changes <= self.additions)
    }

    /// A node by its number.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }
}
