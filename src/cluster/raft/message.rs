//! What members ask of each other, and sessions of the worker of their server. A message is JSON behind its length.

use super::state::{Command, MemberId, Outcome};
use super::types::{Address, LogId, Types};
use crate::cluster::map::NodeId;
use openraft::error::{InstallSnapshotError, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use serde::{Deserialize, Serialize};

/// A longer message is refused.
pub const LIMIT: usize = 64 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub struct Message {
    /// The cluster that is meant.
    pub cluster: String,
    /// Who asks; 0 for a session of the same server.
    pub from: MemberId,
    /// Who is meant: another server may have got the address.
    pub to: MemberId,
    pub request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<MemberId>),
    Snapshot(InstallSnapshotRequest<Types>),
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
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Append(Result<AppendEntriesResponse<MemberId>, RaftError<MemberId>>),
    Vote(Result<VoteResponse<MemberId>, RaftError<MemberId>>),
    Snapshot(Result<InstallSnapshotResponse<MemberId>, RaftError<MemberId, InstallSnapshotError>>),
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
    /// The message is not for this member.
    Misdirected(String),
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
    /// Milliseconds since most members have confirmed this leader.
    pub confirmed: Option<u64>,
    pub snapshot: Option<u64>,
    pub voters: Vec<MemberId>,
    pub others: Vec<Other>,
}

/// What a member knows of another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Other {
    pub member: MemberId,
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

/// Writes a message with its length before it.
pub fn frame<T: Serialize>(message: &T) -> serde_json::Result<Vec<u8>> {
    let mut bytes = vec![0; 4];
    serde_json::to_writer(&mut bytes, message)?;
    let length = u32::try_from(bytes.len() - 4).unwrap_or(u32::MAX);
    bytes[..4].copy_from_slice(&length.to_be_bytes());
    Ok(bytes)
}
