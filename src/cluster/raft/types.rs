//! The type configuration for openraft.

use super::runtime::Runtime;
use super::state::{Command, MemberId, Outcome};
use crate::cluster::fence::peers::Peer;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::Cursor;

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

pub type Raft = openraft::Raft<Types>;
pub type Entry = openraft::Entry<Types>;
pub type LogId = openraft::LogId<MemberId>;
pub type Vote = openraft::Vote<MemberId>;
pub type Membership = openraft::StoredMembership<MemberId, Address>;
pub type Metrics = openraft::RaftMetrics<MemberId, Address>;
pub type Storage<T> = Result<T, openraft::StorageError<MemberId>>;
