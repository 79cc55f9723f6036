//! The list of all servers, which the Raft worker publishes for backends, for `orochi_ctl` and for backups.

use crate::map::NodeId;
use crate::version::Version;
use serde::{Deserialize, Serialize};

pub const FILE: &str = "orochi_cluster/peers.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Primary,
    Standby,
    /// Votes, and holds no data.
    Witness,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Standby => "standby",
            Self::Witness => "witness",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub member: u64,
    /// `None` for a witness.
    pub node: Option<NodeId>,
    pub role: Role,
    pub host: String,
    pub port: u16,
    /// The node's epoch.
    pub epoch: u64,
    /// A standby that has every acknowledged commit, and so may be promoted.
    pub in_sync: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    /// The version of the map at which this was written.
    pub version: u64,
    /// The node whose data this server holds.
    pub node: Option<NodeId>,
    /// The highest ids ever assigned.
    pub last_node: NodeId,
    pub last_member: u64,
    pub members: Vec<Peer>,
    #[serde(default, skip_serializing_if = "Version::is_first")]
    pub cluster_version: Version,
}

impl Peers {
    /// `None` outside a cluster, and until a member of version 0.2.0-dev has started with this library.
    pub fn read() -> Option<Self> {
        serde_json::from_slice(&std::fs::read(FILE).ok()?).ok()
    }

    pub fn with_role(&self, role: Role) -> impl Iterator<Item = &Peer> {
        self.members.iter().filter(move |peer| peer.role == role)
    }

    pub fn primary_of(&self, node: NodeId) -> Option<&Peer> {
        self.with_role(Role::Primary).find(|peer| peer.node == Some(node))
    }

    pub fn standbys_of(&self, node: NodeId) -> impl Iterator<Item = &Peer> {
        self.with_role(Role::Standby).filter(move |peer| peer.node == Some(node))
    }

    pub fn get(&self, member: u64) -> Option<&Peer> {
        self.members.iter().find(|peer| peer.member == member)
    }

    /// Whether the cluster has a standby or a witness.
    pub fn has_replicas(&self) -> bool {
        self.members.iter().any(|peer| peer.role != Role::Primary)
    }

    /// Whether another server has a copy of this one's data.
    pub fn is_replicated(&self) -> bool {
        self.node.is_some_and(|node| self.standbys_of(node).next().is_some())
    }
}
