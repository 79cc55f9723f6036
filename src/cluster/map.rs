//! The cluster map: nodes and shard placements.
//!
//! Every node stores it in a file, which is replaced atomically when Raft commits a change.

mod file;
pub mod moves;

pub use file::*;

use crate::pg::error::OrochiError;
use crate::pg::server;
use pgrx::PgSqlErrorCode;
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
}

impl ClusterMap {
    /// All nodes but this one.
    pub fn others(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.id != self.me)
    }

    /// That of a server alone, which holds all shards of these groups.
    pub fn alone(groups: impl IntoIterator<Item = (String, u32)>) -> Self {
        let node = Node { id: 1, host: "localhost".into(), port: server::port(), epoch: 0 };
        let groups = groups.into_iter().map(|(group, shards)| (group, vec![1; shards as usize]));
        Self { me: 1, nodes: vec![node], groups: groups.collect(), ..Self::default() }
    }

    /// The asking node and this one have to agree on who holds what.
    pub fn check_version(&self, asked: u64) -> Result<(), OrochiError> {
        if self.stands_for(asked) || asked > self.version && awaited(asked)?.is_some_and(|map| map.stands_for(asked)) {
            return Ok(());
        }
        Err(self.stale(asked))
    }

    /// A write to a reference table must also know of all nodes.
    pub fn check_nodes(&self, asked: u64) -> Result<(), OrochiError> {
        if asked < self.moves.joined_at { Err(self.stale(asked)) } else { self.check_version(asked) }
    }

    fn stale(&self, asked: u64) -> OrochiError {
        OrochiError::NotDone {
            what: "could not execute the statement due to a concurrent change of the cluster map".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: format!(
                "The statement was routed with version {asked} of the cluster map, but this node has version {}.",
                self.version
            ),
            hint: Some("Retry the statement."),
        }
    }

    /// Whether all that the map of a version has said still holds.
    fn stands_for(&self, version: u64) -> bool {
        self.version.checked_sub(version).is_some_and(|changes| changes <= self.additions)
    }

    /// A node by its number.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }
}
