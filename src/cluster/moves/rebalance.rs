//! Measures the shards on all nodes, and turns the planner's choices into queued moves.

use super::measurement::Measurement;
use super::planner::{self, Shard};
use super::request::Request;
use super::{now, propose, settings};
use crate::cluster::membership::state::moves::Change;
use crate::cluster::metadata::map::moves::Move;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::session::backend_state::transaction_ids;
use crate::cluster::transport::rpc::Rpc;
use crate::pg::error::OrochiError;
use crate::pg::server::identity::{Identity, role_name};
use crate::pg::server::random;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Busy sessions report their statistics once a second.
const LOAD_SAMPLE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    Size,
    ShardCount,
    Load,
}

#[derive(Clone, Copy)]
pub enum Goal {
    /// With the tolerated difference between nodes, as a share of their average.
    Balance(Strategy, f64),
    Drain(NodeId),
}

impl Goal {
    pub fn balance(strategy: &str, threshold: f64) -> Result<Self, OrochiError> {
        let invalid = |what, hint: &str| Err(OrochiError::InvalidOption { what, hint: hint.into() });
        match strategy {
            _ if !(0.0..=1.0).contains(&threshold) => {
                invalid(format!("invalid rebalance threshold: {threshold}"), "Use a value from 0 to 1.")
            }
            "by_size" => Ok(Self::Balance(Strategy::Size, threshold)),
            "by_shard_count" => Ok(Self::Balance(Strategy::ShardCount, threshold)),
            "by_load" => Ok(Self::Balance(Strategy::Load, threshold)),
            _ => invalid(
                format!("invalid rebalance strategy: \"{strategy}\""),
                "Use by_size, by_shard_count or by_load.",
            ),
        }
    }
}

/// The bytes and the row counter of each shard. Groups without tables are missing.
pub type Measurements = BTreeMap<(String, u32), (u64, u64)>;

pub fn measure(map: &ClusterMap) -> Result<Measurements, OrochiError> {
    let mut all = BTreeMap::new();
    for node in &map.nodes {
        let found: Vec<Measurement> = Request::Measure.ask(node.id)?;
        all.extend(found.into_iter().map(|(group, shard, bytes, rows)| ((group, shard), (bytes, rows))));
    }
    Ok(all)
}

pub fn plan(map: &ClusterMap, goal: Goal) -> Result<Vec<Move>, OrochiError> {
    let strategy = if let Goal::Balance(strategy, _) = goal { strategy } else { Strategy::Size };
    let (measured, mut later) = (measure(map)?, BTreeMap::new());
    if strategy == Strategy::Load {
        super::sleep(LOAD_SAMPLE);
        later = measure(map)?;
    }
    let (mut moves, mut shards) = (Vec::new(), Vec::new());
    for (index, (group, placements)) in map.groups.iter().enumerate() {
        if matches!(goal, Goal::Balance(..)) && transaction_ids::check_move(group).is_err() {
            continue;
        }
        for (shard, node) in (0..).zip(placements) {
            let key = (group.clone(), shard);
            let (bytes, cost) = measured.get(&key).map_or((0, 0), |(bytes, rows)| match strategy {
                Strategy::Size => (*bytes, bytes + 1),
                Strategy::ShardCount => (*bytes, 1),
                Strategy::Load => (*bytes, later.get(&key).map_or(0, |(_, later)| later.saturating_sub(*rows))),
            });
            shards.push(Shard { group: index, node: *node, cost });
            moves.push(Move { group: key.0, shard, source: *node, bytes, ..Move::default() });
        }
    }
    let mut nodes: Vec<_> =
        map.nodes.iter().map(|node| node.id).filter(|node| !map.moves.drained.contains(node)).collect();
    match goal {
        Goal::Balance(_, threshold) => planner::rebalance(&mut shards, &nodes, threshold),
        Goal::Drain(drained) => {
            nodes.retain(|node| *node != drained);
            planner::drain(&mut shards, &nodes);
        }
    }
    let planned = moves.into_iter().zip(shards).map(|(planned, shard)| Move { target: shard.node, ..planned });
    Ok(planned.filter(|planned| planned.source != planned.target).collect())
}

/// Returns the number of the batch.
pub fn enqueue(mut moves: Vec<Move>) -> Result<u64, OrochiError> {
    let (batch, timeout) = (random::number(), settings::timeout_microseconds());
    let identity = Identity::get();
    for new in &mut moves {
        (new.batch, new.timeout) = (batch, timeout);
        (new.user, new.role) = (role_name(identity.session_user), role_name(identity.current.role));
    }
    let sources: BTreeSet<_> = moves.iter().map(|new| new.source).collect();
    if !moves.is_empty() {
        propose(Change::Enqueue { moves, at: now() })?;
    }
    let version = map::current()?.map_or(0, |map| map.version);
    for source in sources {
        if let Err(error) = (Request::StartMover { version }).run(source) {
            pgrx::warning!("shard moves from node {source} are delayed: {error}");
        }
    }
    Ok(batch)
}
