//! Measures the shards on all nodes, and turns the planner's choices into queued moves.

use super::joint_planner::{self, Weight};
use super::measurement::Measurement;
use super::planner::{self, Shard};
use super::request::Request;
use super::settings::BackgroundStrategy;
use super::{now, propose, settings};
use crate::cluster::load;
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
/// The background rebalancer leaves nodes alone that differ by less than this share of their average.
const BACKGROUND_THRESHOLD: f64 = 0.1;
/// It also waits until the load has been observed for so long.
const MIN_OBSERVED_SECONDS: f64 = 600.0;
/// In seconds of execution per second. A lower total weighs proportionally less, so that an idle cluster is balanced by size.
const MIN_TOTAL_LOAD: f64 = 0.01;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    Size,
    ShardCount,
    Load,
    SizeAndLoad,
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
            "by_size_and_load" => Ok(Self::Balance(Strategy::SizeAndLoad, threshold)),
            _ => invalid(
                format!("invalid rebalance strategy: \"{strategy}\""),
                "Use by_size, by_size_and_load, by_shard_count or by_load.",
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

/// The long-term load of each shard, in seconds of execution per second.
#[derive(Default)]
struct Loads {
    by_shard: BTreeMap<(String, u32), f64>,
    /// Some node has begun to count so recently that its averages are noise.
    is_preliminary: bool,
}

impl Loads {
    /// Fails without the statistics of a primary, whose shards would look idle.
    fn gather() -> Result<Self, OrochiError> {
        let gathered = load::shards::gather();
        if let Some(missing) = gathered.missing.iter().find(|missing| missing.is_primary) {
            return Err(missing.error("read the statistics"));
        }
        let mut loads = Self::default();
        for row in gathered.rows {
            loads.is_preliminary |= row.observed_seconds.is_some_and(|seconds| seconds < MIN_OBSERVED_SECONDS);
            loads.by_shard.insert((row.colocation_group, row.shard), row.average_load.unwrap_or(0.0));
        }
        Ok(loads)
    }
}

/// Every shard that may move, as a move to the node that it should be on.
struct Assignment {
    moves: Vec<Move>,
    weights: Vec<Weight>,
}

impl Assignment {
    fn compute(map: &ClusterMap, goal: Goal, loads: &Loads) -> Result<Self, OrochiError> {
        let strategy = if let Goal::Balance(strategy, _) = goal { strategy } else { Strategy::Size };
        let (measured, mut later) = (measure(map)?, BTreeMap::new());
        if strategy == Strategy::Load {
            super::sleep(LOAD_SAMPLE);
            later = measure(map)?;
        }
        let total_bytes = measured.values().map(|(bytes, _)| *bytes as f64).sum::<f64>().max(1.0);
        let total_load = loads.by_shard.values().sum::<f64>().max(MIN_TOTAL_LOAD);
        let mut assignment = Self { moves: Vec::new(), weights: Vec::new() };
        let mut shards = Vec::new();
        for (index, (group, placements)) in map.groups.iter().enumerate() {
            if matches!(goal, Goal::Balance(..)) && transaction_ids::check_move(group).is_err() {
                continue;
            }
            for (shard, node) in (0..).zip(placements) {
                let key = (group.clone(), shard);
                let (bytes, cost) = measured.get(&key).map_or((0, 0), |(bytes, rows)| match strategy {
                    Strategy::Size | Strategy::SizeAndLoad => (*bytes, bytes + 1),
                    Strategy::ShardCount => (*bytes, 1),
                    Strategy::Load => (*bytes, later.get(&key).map_or(0, |(_, later)| later.saturating_sub(*rows))),
                });
                let load = loads.by_shard.get(&key).copied().unwrap_or(0.0);
                shards.push(Shard { group: index, node: *node, cost });
                assignment.weights.push(Weight { size: bytes as f64 / total_bytes, load: load / total_load });
                assignment.moves.push(Move { group: key.0, shard, source: *node, bytes, ..Move::default() });
            }
        }
        let mut nodes: Vec<_> =
            map.nodes.iter().map(|node| node.id).filter(|node| !map.moves.drained.contains(node)).collect();
        match goal {
            Goal::Balance(Strategy::SizeAndLoad, threshold) => {
                planner::drain(&mut shards, &nodes);
                let mut weighted = assignment.weighted(shards.iter().map(|shard| shard.node));
                joint_planner::rebalance(&mut weighted, &nodes, threshold);
                for (shard, weighted) in shards.iter_mut().zip(weighted) {
                    shard.node = weighted.node;
                }
            }
            Goal::Balance(_, threshold) => planner::rebalance(&mut shards, &nodes, threshold),
            Goal::Drain(drained) => {
                nodes.retain(|node| *node != drained);
                planner::drain(&mut shards, &nodes);
            }
        }
        for (planned, shard) in assignment.moves.iter_mut().zip(shards) {
            planned.target = shard.node;
        }
        Ok(assignment)
    }

    /// The shards as if they were on these nodes.
    fn weighted(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<joint_planner::Shard> {
        nodes.zip(&self.weights).map(|(node, weight)| joint_planner::Shard { node, weight: *weight }).collect()
    }

    fn into_moves(self) -> Vec<Move> {
        self.moves.into_iter().filter(|planned| planned.source != planned.target).collect()
    }
}

pub fn plan(map: &ClusterMap, goal: Goal) -> Result<Vec<Move>, OrochiError> {
    let loads =
        if matches!(goal, Goal::Balance(Strategy::SizeAndLoad, _)) { Loads::gather()? } else { Loads::default() };
    Ok(Assignment::compute(map, goal, &loads)?.into_moves())
}

pub fn plan_in_background(map: &ClusterMap) -> Result<Vec<Move>, OrochiError> {
    let (strategy, loads) = match settings::rebalance_strategy() {
        BackgroundStrategy::Size => (Strategy::Size, Loads::default()),
        BackgroundStrategy::SizeAndLoad => (Strategy::SizeAndLoad, Loads::gather()?),
    };
    // Going by size alone meanwhile would undo earlier moves.
    if loads.is_preliminary {
        return Ok(Vec::new());
    }
    Ok(Assignment::compute(map, Goal::Balance(strategy, BACKGROUND_THRESHOLD), &loads)?.into_moves())
}

/// The moves of [`plan`], each with the weight of its shard, and with what the whole plan does to its two nodes.
pub fn explain(map: &ClusterMap, goal: Goal) -> Result<Vec<(Move, Weight, String)>, OrochiError> {
    let assignment = Assignment::compute(map, goal, &Loads::gather()?)?;
    let before = joint_planner::totals(&assignment.weighted(assignment.moves.iter().map(|planned| planned.source)));
    let after = joint_planner::totals(&assignment.weighted(assignment.moves.iter().map(|planned| planned.target)));
    let describe = |node: NodeId| {
        let [old, new] = [&before, &after].map(|totals| totals.get(&node).copied().unwrap_or_default());
        let change = |old: f64, new: f64| format!("{:.0}% to {:.0}%", 100.0 * old, 100.0 * new);
        format!("Node {node}: size {}, load {}.", change(old.size, new.size), change(old.load, new.load))
    };
    let mut explained = Vec::new();
    for (planned, weight) in assignment.moves.into_iter().zip(assignment.weights) {
        if planned.source != planned.target {
            let effect = format!("{} {}", describe(planned.source), describe(planned.target));
            explained.push((planned, weight, effect));
        }
    }
    Ok(explained)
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
