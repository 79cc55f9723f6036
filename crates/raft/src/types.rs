//! A member's identity and address, and the type configuration for openraft.

use super::machine::Machine;
use super::runtime::Runtime;
use super::state::{Command, MemberId, Outcome};
use crate::peers::Peer;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Who this server is in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// A random name that all members have in common.
    pub cluster: String,
    pub member: MemberId,
    pub database: String,
    /// The superuser as whom members connect to each other.
    pub user: String,
    /// For the first member: how others reach it.
    pub founder: Option<(String, u16)>,
    /// The cluster secret, which `connection::credentials` reads from the file. Clusters that were created before version 0.3.0 have none.
    #[serde(default)]
    pub secret: Option<String>,
}

/// Where a member is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

impl From<&Peer> for Address {
    fn from(peer: &Peer) -> Self {
        Self { host: peer.host.clone(), port: peer.port }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

openraft::declare_raft_types!(
    pub Types:
        D = Command,
        R = Outcome,
        NodeId = MemberId,
        Node = Address,
        AsyncRuntime = Runtime,
);

pub(crate) type Raft = openraft::Raft<Types, Machine>;
pub type Entry = alias::EntryOf<Types>;
pub type LogId = alias::LogIdOf<Types>;
pub type Vote = alias::VoteOf<Types>;
pub type Membership = alias::StoredMembershipOf<Types>;
pub type Metrics = openraft::RaftMetrics<Types>;
/// Its data is the state as JSON.
pub type Snapshot = alias::SnapshotOf<Types, Vec<u8>>;
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;
