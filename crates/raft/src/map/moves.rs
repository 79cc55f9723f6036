//! Shard moves as the cluster map records them.

use super::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Moves {
    /// The first one is running.
    pub queue: VecDeque<Move>,
    /// Oldest first.
    pub history: VecDeque<(Move, Ending)>,
    /// Nodes that get no new shards.
    pub drained: BTreeSet<NodeId>,
    /// The map version at which a group's placement last changed.
    pub moved_at: BTreeMap<String, u64>,
    /// The map version at which the last node joined.
    pub joined_at: u64,
}

/// Times are microseconds since 2000, by the clock of the node that proposed the change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The map version that queued it.
    pub id: u64,
    /// A random number shared by the moves of one request.
    pub batch: u64,
    pub group: String,
    pub shard: u32,
    pub source: NodeId,
    pub target: NodeId,
    pub bytes: u64,
    pub timeout: i64,
    pub started_at: Option<i64>,
    pub is_cancelled: bool,
    /// The session user and the effective role that queued it.
    pub user: Option<String>,
    pub role: Option<String>,
    /// With it, `group` is the tables' new group, `source` and `target` are the coordinating node, and `shard` is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resharding: Option<Resharding>,
}

/// A move of whole tables into another group. That is placed beforehand, so the cutover changes no placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resharding {
    /// The qualified name of the table that the user has named.
    pub table: String,
    /// The shard count of the new group.
    pub shards: u32,
    pub origin: Origin,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Local tables, by their OIDs on the source. `column` is the distribution column of the named one.
    Local { tables: Vec<u32>, column: String },
    /// Some single-shard tables of a group.
    SingleShard { group: String, column: String },
    /// All tables of a group. Each shard is split on its node.
    Split { group: String },
}

/// The placements after a split: shard `n` takes its rows from shard `n % old.len()`.
pub fn split_placements(old: &[NodeId], shards: u32) -> Vec<NodeId> {
    old.iter().copied().cycle().take(shards as usize).collect()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ending {
    pub at: i64,
    pub result: MoveResult,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveResult {
    /// The statistics are lost if the source crashes after the cutover.
    Done {
        rows: Option<u64>,
        pause_ms: Option<u64>,
    },
    Cancelled,
    Failed {
        sqlstate: i32,
        message: String,
    },
}

impl Moves {
    pub fn running(&self) -> Option<&Move> {
        self.queue.front()
    }
}

impl Move {
    /// Identifies it in the database. A cluster restored from a backup may use an id again.
    pub fn token(&self) -> i64 {
        (self.batch ^ self.id).cast_signed()
    }

    pub fn origin(&self) -> Option<&Origin> {
        self.resharding.as_ref().map(|resharding| &resharding.origin)
    }

    /// The group of its tables before the cutover; `None` for local tables.
    pub fn source_group(&self) -> Option<&str> {
        match self.origin() {
            None => Some(&self.group),
            Some(Origin::SingleShard { group, .. } | Origin::Split { group }) => Some(group),
            Some(Origin::Local { .. }) => None,
        }
    }

    pub fn is_split(&self) -> bool {
        matches!(self.origin(), Some(Origin::Split { .. }))
    }

    pub fn is_overdue(&self, now: i64) -> bool {
        self.started_at.is_some_and(|start| now.saturating_sub(start) > self.timeout)
    }
}
