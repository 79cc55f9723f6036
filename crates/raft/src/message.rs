//! Messages between Raft members, and between backends and their Raft worker. The format is length-prefixed JSON.

use super::failover::replay::Obstacle;
use super::failover::vitals::Vitals;
use super::state::replicas::Relocation;
use super::state::{Command, MemberId, Outcome};
use super::types::{Address, LogId, Types};
use crate::drift::Fingerprint;
use crate::map::NodeId;
use crate::peers::Peers;
use crate::replication::{AppendReply, SnapshotChunk};
use crate::version::{Range, Version};
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, VoteRequest, VoteResponse};
use orochi_ipc::SizeLimits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// On the worker's socket, a message is the JSON header of a frame.
pub const SIZE_LIMITS: SizeLimits = SizeLimits { header: 64 << 20, data: 0 };

#[derive(Debug, Serialize, Deserialize)]
pub struct Message {
    /// The cluster that is meant.
    pub cluster: String,
    /// Who asks; 0 for a session of the same server.
    pub from: MemberId,
    /// Who is meant: another server may have got the address.
    pub to: MemberId,
    /// The member that forwards the message, if the direct link is broken. Since cluster version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<MemberId>,
    #[serde(default)]
    pub protocol: Range,
    pub request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(SnapshotChunk),
    /// A command for the leader, which whoever is asked finds within so many milliseconds.
    Propose {
        command: Command,
        within: u64,
    },
    /// How the member is.
    Beat,
    /// The same, and what it knows of the others.
    Status,
    /// The cluster does without this member, which may not have heard of it. Only sessions of its server say so.
    Leave,
    /// Another member is to lead, if this one does. Only sessions of its server say so.
    StepDown,
    /// A primary's heartbeat, which asks its standby not to be promoted for a time.
    Lease {
        epoch: u64,
        duration: Duration,
    },
    /// New addresses that Raft has not applied yet.
    Relocate(Vec<Relocation>),
    /// From a session: stops the member and detaches the server.
    Retire,
    /// Asks a primary to hand its node to its standby, if that is ready in time. Other members pass it on.
    Switchover(Switchover),
    /// From a session: starts a Raft group with this member, at this address.
    Initialize(Address),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Switchover {
    pub primary: MemberId,
    pub epoch: u64,
    pub within: Duration,
    /// This standby is first made the in-sync one. Version 0.3.0 ignores it.
    pub target: Option<MemberId>,
}

/// The error is only for messages. Releases up to 0.5.0 send an object, and fail to parse our text, which has the same effect as an error.
pub type RaftResult<T> = Result<T, serde_json::Value>;

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Append(RaftResult<AppendReply>),
    Vote(RaftResult<VoteResponse<Types>>),
    Snapshot(RaftResult<SnapshotResponse<Types>>),
    /// A command was carried out as this entry of the log.
    Applied {
        entry: LogId,
        outcome: Outcome,
    },
    /// Nobody is known to have carried it out, which is no proof that nobody has.
    Unknown(String),
    Beat(Beat),
    Status(Box<Status>),
    /// Who has asked belongs to the cluster no more.
    Removed,
    /// The message is for another member, or has an incompatible protocol version.
    Misdirected(String),
    Lease {
        duration: Duration,
        beat: Beat,
    },
    /// The sender has been removed, and its node continues without it.
    Retired,
    Done,
    /// The proposal needs a higher cluster version, and has not been logged.
    NotFinalized {
        required: Version,
    },
}

/// Why a member has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The server continues alone.
    Removed,
    /// The server is now a detached copy of its node.
    Retired,
}

/// A member's part in replication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    pub machine: String,
    pub in_recovery: bool,
    /// WAL flushed by a primary, or replayed by a standby.
    pub position: u64,
    /// The members that it has not heard from for the failover timeout.
    pub missing: Vec<MemberId>,
    /// The epoch in which it acts as a primary.
    pub serves: Option<u64>,
    /// The epoch whose leases it has given up.
    pub resigned_from: Option<u64>,
    /// The bytes that each streaming standby has yet to replay.
    pub lags: BTreeMap<MemberId, u64>,
    /// Version 0.3.0 neither sends nor reads this.
    pub obstacle: Option<Obstacle>,
    #[serde(default)]
    pub configuration: Fingerprint,
    #[serde(default)]
    pub vitals: Box<Vitals>,
}

impl Replication {
    /// Whether a standby reports nothing against its promotion.
    pub fn is_promotable(&self) -> bool {
        self.obstacle.is_none() && self.vitals.defect.is_none() && !self.vitals.nofailover
    }
}

/// How a member is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beat {
    pub role: Role,
    pub term: u64,
    pub leader: Option<MemberId>,
    pub last_entry: u64,
    pub applied: u64,
    /// Of the map that its backends have.
    pub version: u64,
    /// The version of Orochi that it runs.
    #[serde(default)]
    pub release: String,
    #[serde(default)]
    pub protocol: Range,
    #[serde(default)]
    pub replication: Replication,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

/// What a member knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub member: MemberId,
    /// `None` as long as it joins.
    pub node: Option<NodeId>,
    pub beat: Beat,
    pub snapshot: Option<u64>,
    pub voters: Vec<MemberId>,
    /// Including standbys and witnesses.
    pub others: Vec<Other>,
    /// Nodes that are not active yet.
    pub joining: Vec<MemberId>,
    pub machines: BTreeMap<MemberId, String>,
    pub peers: Peers,
    #[serde(default)]
    pub is_failover_paused: bool,
}

/// What a member knows of another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Other {
    pub member: MemberId,
    /// 0 for a witness.
    pub node: NodeId,
    pub address: Address,
    /// What it has said last, and how many milliseconds ago.
    pub heard: Option<(Beat, u64)>,
    /// For how many milliseconds it has applied nothing, though there is something.
    #[serde(default)]
    pub stuck: u64,
    /// Why it does not answer.
    pub trouble: Option<String>,
}

impl Message {
    /// A session's request to the member on its own server.
    pub fn local(request: Request) -> Self {
        Self { cluster: String::new(), from: 0, to: 0, relay: None, protocol: Range::SUPPORTED, request }
    }

    pub fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }
}

impl Reply {
    pub fn parse(bytes: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(bytes)
    }
}
