//! What a member knows, as its users see it.

use super::client;
use super::directory::Directory;
use super::message::{Beat, Status};
use super::state::MemberId;
use crate::cluster::failover::fence::peers::Role;
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::server;
use std::time::Duration;

/// A member that was silent for longer is out of reach. Members ask each other every second.
const SILENCE_MS: u64 = 4_000;

/// A row of `orochi.cluster_health()`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub node: NodeId,
    pub role: Option<&'static str>,
    pub leader: Option<NodeId>,
    pub term: Option<u64>,
    pub quorum: bool,
    pub reachable: bool,
    pub lag: Option<u64>,
    pub detail: String,
}

/// This server's Raft status; `None` on a standalone server.
pub fn status(within: Duration) -> Result<Option<Status>, OrochiError> {
    Directory::default().is_member().then(|| client::status(within)).transpose()
}

/// The row of a server alone.
pub fn alone() -> Row {
    let detail = "This is a standalone server.".into();
    Row {
        node: 1,
        role: Some("leader"),
        leader: Some(1),
        term: Some(0),
        quorum: true,
        reachable: true,
        lag: Some(0),
        detail,
    }
}

/// A member's heartbeat, if it is recent.
fn fresh(heard: Option<&(Beat, u64)>) -> Option<&Beat> {
    heard.filter(|(_, ago)| *ago < SILENCE_MS).map(|(beat, _)| beat)
}

/// The recent heartbeat of any member.
pub fn beat_of(status: &Status, member: MemberId) -> Option<&Beat> {
    let other = || fresh(status.others.iter().find(|other| other.member == member)?.heard.as_ref());
    if member == status.member { Some(&status.beat) } else { other() }
}

/// Stricter than [`beat_of`]: the latest heartbeat has not failed.
pub fn answers(status: &Status, member: MemberId) -> bool {
    beat_of(status, member).is_some()
        && !status.others.iter().any(|other| other.member == member && other.trouble.is_some())
}

/// Whether every member that [`answers`] has done so within this time.
pub fn is_confirmed_within(status: &Status, time: Duration) -> bool {
    let answering = status.others.iter().filter(|other| answers(status, other.member));
    answering.filter_map(|other| other.heard.as_ref()).all(|(_, ago)| Duration::from_millis(*ago) < time)
}

/// Whether the voters that pass a test are a majority.
pub fn is_majority(status: &Status, test: impl Fn(MemberId) -> bool) -> bool {
    2 * status.voters.iter().filter(|voter| test(**voter)).count() > status.voters.len()
}

/// Whether a member reaches most of those that vote.
pub fn has_quorum(status: &Status) -> bool {
    is_majority(status, |voter| beat_of(status, voter).is_some())
}

/// How every node is.
pub fn rows(status: &Status) -> Vec<Row> {
    let quorum = has_quorum(status);
    let beats = status.others.iter().filter_map(|other| fresh(other.heard.as_ref())).chain([&status.beat]);
    let last = beats.map(|beat| beat.last_entry).max().unwrap_or(0);
    let node_of = |member| status.peers.get(member).map(|peer| peer.node.unwrap_or(0));
    let row = |node, beat: Option<&Beat>, detail: String| Row {
        node,
        role: beat.map(|beat| beat.role.name()),
        leader: beat.and_then(|beat| beat.leader).and_then(node_of),
        term: beat.map(|beat| beat.term),
        quorum,
        reachable: beat.is_some(),
        lag: beat.map(|beat| last.saturating_sub(beat.applied)),
        detail,
    };
    let detail = if quorum { "This node." } else { "This node cannot reach a quorum." };
    let is_node = |member| status.peers.get(member).is_none_or(|peer| peer.role == Role::Primary);
    let own = is_node(status.member).then(|| row(status.node.unwrap_or(0), Some(&status.beat), detail.into()));
    let mut rows = Vec::from_iter(own);
    for other in status.others.iter().filter(|other| is_node(other.member)) {
        let beat = fresh(other.heard.as_ref());
        let joins = status.joining.contains(&other.member);
        let detail = match (&other.trouble, beat) {
            (_, Some(_)) if joins => format!("The node is joining from {}.", other.address),
            (_, Some(_)) => "The node is reachable.".to_owned(),
            // libpq's messages may name files and users.
            (Some(trouble), None) if server::user_is_monitor() => {
                format!(
                    "The node is unreachable at {}: {}",
                    other.address,
                    trouble.split_whitespace().collect::<Vec<_>>().join(" ")
                )
            }
            _ => "The node is unreachable.".to_owned(),
        };
        rows.push(row(other.node, beat, detail));
    }
    rows.sort_by_key(|row| row.node);
    rows
}
