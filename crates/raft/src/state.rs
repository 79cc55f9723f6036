//! The replicated cluster state and its commands. Deterministic, and free of PostgreSQL and I/O. Commands are
//! idempotent, so they can be retried after a lost reply.

pub mod moves;
pub mod replicas;
pub(crate) mod versioning;

use crate::map::moves::Moves;
use crate::map::{ClusterMap, Node, NodeId};
use crate::version::Version;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// The number of a server within the consensus. It is never given twice: a server that has lost its disk comes back as another member.
pub type MemberId = u64;

/// More nodes than this are refused: each of them votes.
pub const MAX_NODES: usize = 64;
/// So many commands are known again if they come twice.
const MAX_RECENT_COMMANDS: u64 = 100;
/// More shards in a group than this are refused.
pub const MAX_SHARDS: u32 = 1024;

/// A node, and the server that it is at present.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    pub node: Node,
    pub member: MemberId,
    /// It has the whole log and votes. Before that it gets no shards, and nobody sees it.
    pub active: bool,
}

/// What the cluster has agreed on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct State {
    /// Serialized by `versioning`, around the other fields.
    #[serde(skip)]
    pub cluster_version: Version,
    /// Grows with each change.
    pub version: u64,
    /// As [`ClusterMap::additions`].
    #[serde(default)]
    additions: u64,
    pub database: String,
    pub nodes: Vec<NodeState>,
    /// For each colocation group the node of every shard.
    pub groups: BTreeMap<String, Vec<NodeId>>,
    /// Standbys and witnesses.
    #[serde(default)]
    pub replicas: replicas::Replicas,
    #[serde(default)]
    pub moves: Moves,
    last_node: NodeId,
    last_member: MemberId,
    /// How many commands with a ticket have been carried out, and what has come of the last ones.
    #[serde(default)]
    pub tickets: u64,
    #[serde(default)]
    recent: VecDeque<(Ticket, Outcome)>,
}

/// Names a request, however often it is sent: the member that asks, how often that had started, and a number.
pub type Ticket = (MemberId, u64, u64);

/// A change that somebody wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The first command of a cluster: its database and its first node.
    Found {
        database: String,
        host: String,
        port: u16,
    },
    /// A node that is to join.
    AddNode {
        host: String,
        port: u16,
    },
    /// The member has the whole log and votes.
    Activate {
        member: MemberId,
    },
    RemoveNode {
        node: NodeId,
    },
    /// A colocation group with so many shards.
    CreateShards {
        group: String,
        shards: u32,
    },
    Moves(moves::Change),
    DropShards {
        group: String,
    },
    /// Changes which servers hold a node's data.
    Replicas(replicas::Change),
    /// Raises the cluster version, unless a member has joined after `last_member`, the last one that was checked.
    RaiseVersion {
        to: Version,
        last_member: MemberId,
    },
    /// A command that is carried out once, though it may be sent again and arrive late, when others have followed. `after` is how many tickets who asks
    /// knew to be used.
    Once {
        ticket: Ticket,
        after: u64,
        command: Box<Command>,
    },
}

/// Only openraft's traces use this.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// What has come of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// What was wanted is so, now or since long.
    Done,
    /// The node that joins.
    Joining {
        node: NodeId,
        member: MemberId,
    },
    Refused(Refusal),
}

/// Why a command has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The first command has not come yet.
    NotFounded,
    AlreadyMember {
        node: NodeId,
    },
    NoSuchNode {
        node: NodeId,
    },
    HoldsShards {
        node: NodeId,
        shards: u32,
    },
    LastNode,
    /// The command does not apply to the current state.
    Conflict {
        detail: String,
    },
    /// Nobody knows any more whether it has been carried out before.
    TooLate,
    OtherShardCount {
        group: String,
        shards: u32,
    },
    TooMany {
        what: String,
    },
}

impl State {
    /// Carries out a command.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        if self.last_node == 0 && !matches!(command, Command::Found { .. } | Command::Replicas(_)) {
            return Outcome::Refused(Refusal::NotFounded);
        }
        match command {
            Command::Found { database, host, port } => self.found(database, host, *port),
            Command::AddNode { host, port } => self.add_node(host, *port),
            Command::Activate { member } => self.activate(*member),
            Command::RemoveNode { node } => self.remove_node(*node),
            Command::CreateShards { group, shards } => self.create_shards(group, *shards),
            Command::Moves(change) => self.change_moves(change),
            Command::DropShards { group } => {
                if self.groups.remove(group).is_some() {
                    // Only groups without tables are dropped, so no statement uses it.
                    self.moves.moved_at.remove(group);
                    self.note_addition();
                }
                Outcome::Done
            }
            Command::Replicas(change) => self.change_replicas(change),
            Command::RaiseVersion { to, last_member } => self.raise_version(*to, *last_member),
            Command::Once { ticket, after, command } => self.once(*ticket, *after, command),
        }
    }

    fn once(&mut self, ticket: Ticket, after: u64, command: &Command) -> Outcome {
        if let Some((_, outcome)) = self.recent.iter().find(|(known, _)| *known == ticket) {
            return outcome.clone();
        }
        if after + MAX_RECENT_COMMANDS < self.tickets {
            return Outcome::Refused(Refusal::TooLate);
        }
        let outcome = self.apply(command);
        self.tickets += 1;
        self.recent.push_back((ticket, outcome.clone()));
        if self.recent.len() as u64 > MAX_RECENT_COMMANDS {
            self.recent.pop_front();
        }
        outcome
    }

    fn found(&mut self, database: &str, host: &str, port: u16) -> Outcome {
        if self.nodes.is_empty() && self.last_node == 0 {
            self.database = database.to_owned();
            self.push_node(host, port, true);
        }
        Outcome::Done
    }

    fn push_node(&mut self, host: &str, port: u16, active: bool) -> Outcome {
        self.last_node += 1;
        self.last_member += 1;
        self.note_addition();
        let node = Node { id: self.last_node, host: host.to_owned(), port, epoch: 0 };
        self.nodes.push(NodeState { node, member: self.last_member, active });
        Outcome::Joining { node: self.last_node, member: self.last_member }
    }

    fn add_node(&mut self, host: &str, port: u16) -> Outcome {
        let known = self.nodes.iter().find(|known| known.node.host == host && known.node.port == port);
        match known {
            Some(known) if known.active => Outcome::Refused(Refusal::AlreadyMember { node: known.node.id }),
            Some(known) => Outcome::Joining { node: known.node.id, member: known.member },
            None if self.nodes.len() >= MAX_NODES => {
                Outcome::Refused(Refusal::TooMany { what: format!("a cluster can have up to {MAX_NODES} nodes") })
            }
            None => self.push_node(host, port, false),
        }
    }

    fn activate(&mut self, member: MemberId) -> Outcome {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.member == member && !node.active) {
            node.active = true;
            self.note_addition();
            self.moves.joined_at = self.version;
        }
        Outcome::Done
    }

    fn remove_node(&mut self, node: NodeId) -> Outcome {
        let Some(place) = self.nodes.iter().position(|known| known.node.id == node) else {
            // Whoever asks again after an answer was lost has got what he wanted.
            let was_there = node > 0 && node <= self.last_node;
            return if was_there { Outcome::Done } else { Outcome::Refused(Refusal::NoSuchNode { node }) };
        };
        let shards = self.shards_of(node);
        if shards > 0 {
            return Outcome::Refused(Refusal::HoldsShards { node, shards });
        }
        if self.nodes[place].active && self.active().count() == 1 {
            return Outcome::Refused(Refusal::LastNode);
        }
        if let Err(refusal) = self.check_can_leave(node) {
            return Outcome::Refused(refusal);
        }
        self.moves.drained.remove(&node);
        self.nodes.remove(place);
        self.forget_replicas(node);
        self.note_addition();
        Outcome::Done
    }

    fn create_shards(&mut self, group: &str, shards: u32) -> Outcome {
        if let Some(known) = self.groups.get(group) {
            let count = u32::try_from(known.len()).unwrap_or(u32::MAX);
            let refusal = || Refusal::OtherShardCount { group: group.to_owned(), shards: count };
            return if count == shards { Outcome::Done } else { Outcome::Refused(refusal()) };
        }
        if shards == 0 || shards > MAX_SHARDS {
            let what = format!("a co-location group can have 1 to {MAX_SHARDS} shards");
            return Outcome::Refused(Refusal::TooMany { what });
        }
        // What a node has of this group, then of all.
        let mut loads: Vec<(u32, u32, NodeId)> =
            self.shard_takers().map(|node| (0, self.shards_of(node), node)).collect();
        let mut placements = Vec::new();
        for _ in 0..shards {
            let Some(least) = loads.iter_mut().min() else { return Outcome::Refused(Refusal::NotFounded) };
            (least.0, least.1) = (least.0 + 1, least.1 + 1);
            placements.push(least.2);
        }
        self.groups.insert(group.to_owned(), placements);
        self.note_addition();
        Outcome::Done
    }

    /// Statements that were made for earlier maps stay valid.
    fn note_addition(&mut self) {
        self.version += 1;
        self.additions += 1;
    }

    /// Statements that were made for earlier maps are wrong now.
    fn note_change(&mut self) {
        self.version += 1;
        self.additions = 0;
    }

    /// Nodes that take part.
    pub fn active(&self) -> impl Iterator<Item = &NodeState> {
        self.nodes.iter().filter(|node| node.active)
    }

    fn shards_of(&self, node: NodeId) -> u32 {
        let shards = self.groups.values().flatten().filter(|place| **place == node).count();
        u32::try_from(shards).unwrap_or(u32::MAX)
    }

    /// The map for the backends of a member; `None` if it does not take part.
    pub fn map(&self, member: MemberId) -> Option<ClusterMap> {
        let me = self.node_served_by(member)?;
        Some(ClusterMap {
            version: self.version,
            additions: self.additions,
            me,
            database: self.database.clone(),
            nodes: self.active().map(|node| node.node.clone()).collect(),
            groups: self.groups.clone(),
            moves: self.moves.clone(),
            cluster_version: self.cluster_version,
        })
    }

    /// Whether a member was removed: its number has been given, and nobody has it.
    pub fn has_removed(&self, member: MemberId) -> bool {
        member <= self.last_member && !self.has_member(member)
    }
}

#[cfg(test)]
mod tests;
