//! The load of each shard, summed over all servers. A former owner keeps its counts, so they follow a shard that has moved.

use super::gather::{Gathered, Request, STANDALONE_NODE};
use super::store;
use super::tables::{self, Table};
use super::window::Counts;
use crate::cluster::metadata::map::{self, NodeId};
use crate::pg::error::OrRaise;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(super) const REQUEST: Request<Vec<LocalShard>> = Request { name: "shards", execute: read_locally };

/// What one server has counted for a shard.
#[derive(Serialize, Deserialize)]
pub(super) struct LocalShard {
    group: String,
    shard: u32,
    pub recent: Counts,
    decayed_seconds: f64,
    /// The time that `decayed_seconds` covers; 0 on a standby.
    observed_seconds: f64,
}

/// A row of `orochi.stat_shards`. The statistics are unknown if the shard's node has not answered.
#[derive(Serialize)]
pub struct ShardLoad {
    pub colocation_group: String,
    pub shard: u32,
    pub node: NodeId,
    pub table_names: String,
    pub reads: Option<u64>,
    pub writes: Option<u64>,
    pub exec_time: Option<f64>,
    pub share: Option<f64>,
    /// Seconds of execution per second, in the long term.
    pub average_load: Option<f64>,
    /// The time that this average covers, if the shard has been used.
    #[serde(skip)]
    pub observed_seconds: Option<f64>,
}

fn by_group(tables: &[Table]) -> BTreeMap<(&str, u32), Vec<&Table>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for table in tables {
        groups.entry((table.group.as_str(), table.shard_count)).or_default().push(table);
    }
    groups
}

pub(super) fn read_locally() -> Vec<LocalShard> {
    let (totals, observed_seconds) = store::shards();
    let mut found = Vec::new();
    for (group, shard_count) in by_group(&tables::all()).into_keys() {
        for shard in 0..shard_count {
            if let Some(total) = totals.get(&store::shard_id(group, shard)) {
                found.push(LocalShard {
                    group: group.into(),
                    shard,
                    recent: total.recent,
                    decayed_seconds: total.decayed_seconds,
                    observed_seconds: observed_seconds.unwrap_or(0.0),
                });
            }
        }
    }
    found
}

#[derive(Clone, Copy, Default)]
struct Sum {
    recent: Counts,
    decayed_seconds: f64,
    observed_seconds: f64,
}

/// All shards, the busiest first.
pub fn gather() -> Gathered<ShardLoad> {
    let Gathered { rows: answers, missing } = REQUEST.ask_all();
    let mut sums = BTreeMap::<(&str, u32), Sum>::new();
    for local in answers.iter().flatten() {
        let sum = sums.entry((&local.group, local.shard)).or_default();
        sum.recent += local.recent;
        sum.decayed_seconds += local.decayed_seconds;
        // The owners of a moved shard have each seen a part of the longest time.
        sum.observed_seconds = sum.observed_seconds.max(local.observed_seconds);
    }
    let total_time = sums.values().map(|sum| sum.recent.nanoseconds).sum();
    let map = map::current().or_raise();
    let tables = tables::all();
    let mut rows = Vec::new();
    for ((group, shard_count), members) in by_group(&tables) {
        let table_names = tables::describe(members.into_iter());
        let placements = map.as_ref().and_then(|map| map.groups.get(group));
        for shard in 0..shard_count {
            let node = placements.and_then(|nodes| nodes.get(shard as usize)).copied().unwrap_or(STANDALONE_NODE);
            let is_known = !missing.iter().any(|server| server.is_primary && server.node == node);
            let sum = is_known.then(|| sums.get(&(group, shard)).copied().unwrap_or_default());
            rows.push(ShardLoad {
                colocation_group: group.into(),
                shard,
                node,
                table_names: table_names.clone(),
                reads: sum.map(|sum| sum.recent.reads),
                writes: sum.map(|sum| sum.recent.writes),
                exec_time: sum.map(|sum| sum.recent.milliseconds()),
                share: sum.map(|sum| sum.recent.share_of(total_time)),
                average_load: sum.map(|sum| sum.decayed_seconds / sum.observed_seconds.max(1.0)),
                observed_seconds: sum.map(|sum| sum.observed_seconds).filter(|seconds| *seconds > 0.0),
            });
        }
    }
    rows.sort_by(|one, other| other.exec_time.unwrap_or(0.0).total_cmp(&one.exec_time.unwrap_or(0.0)));
    Gathered { rows, missing }
}
