//! Chooses shard moves that even out size and load together. A pure function, like the [`planner`](super::planner) for one cost.
//!
//! A sum of both costs would accept one node with all the load and another with all the data. So each is balanced by itself:
//! a move must lower the sum of the squares of every node's size and load.

use crate::cluster::metadata::map::NodeId;
use std::collections::BTreeMap;

/// Load is an estimate. A move must gain this much, as a share of a node's average, so that noise cannot reverse it.
const MIN_MARGIN: f64 = 0.1;

/// Shares of the cluster's totals.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weight {
    pub size: f64,
    pub load: f64,
}

/// A shard of all tables in a co-location group.
#[derive(Clone, Copy, Debug)]
pub struct Shard {
    pub node: NodeId,
    pub weight: Weight,
}

/// The sums on each node that has shards.
pub fn totals(shards: &[Shard]) -> BTreeMap<NodeId, Weight> {
    let mut totals = BTreeMap::<NodeId, Weight>::new();
    for shard in shards {
        let total = totals.entry(shard.node).or_default();
        total.size += shard.weight.size;
        total.load += shard.weight.load;
    }
    totals
}

/// Half of what the sum of squares falls by if `moved` goes from `source` to `target`.
fn gain(moved: Weight, source: Weight, target: Weight) -> f64 {
    moved.size * (source.size - target.size - moved.size) + moved.load * (source.load - target.load - moved.load)
}

/// Reassigns shards among `nodes`, the most useful move first, until none gains more than `threshold` times a node's average.
pub fn rebalance(shards: &mut [Shard], nodes: &[NodeId], threshold: f64) {
    let margin = threshold.max(MIN_MARGIN) / nodes.len().max(1) as f64;
    while let Some((index, target)) = best_move(shards, nodes, margin) {
        shards[index].node = target;
    }
}

fn best_move(shards: &[Shard], nodes: &[NodeId], margin: f64) -> Option<(usize, NodeId)> {
    let totals = totals(shards);
    let total_of = |node: NodeId| totals.get(&node).copied().unwrap_or_default();
    let targets = Vec::from_iter(nodes.iter().map(|node| (*node, total_of(*node))));
    let mut best = None;
    let mut best_gain = 0.0;
    for (index, shard) in shards.iter().enumerate() {
        let source = total_of(shard.node);
        let required = margin * (shard.weight.size + shard.weight.load);
        for (node, target) in &targets {
            let gain = gain(shard.weight, source, *target);
            if gain > required && gain > best_gain {
                best = Some((index, *node));
                best_gain = gain;
            }
        }
    }
    best
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    /// From each shard's node, size and load.
    fn normalized(raw: &[(NodeId, f64, f64)]) -> Vec<Shard> {
        let size: f64 = raw.iter().map(|(_, size, _)| size).sum();
        let load: f64 = raw.iter().map(|(.., load)| load).sum();
        let shard =
            |raw: &(NodeId, f64, f64)| Shard { node: raw.0, weight: Weight { size: raw.1 / size, load: raw.2 / load } };
        raw.iter().map(shard).collect()
    }

    fn placements(shards: &[Shard]) -> Vec<NodeId> {
        shards.iter().map(|shard| shard.node).collect()
    }

    #[test]
    fn hot_shards_are_separated_and_sizes_stay_even() {
        let raw = Vec::from_iter((0..8).map(|shard| (1 + shard / 4, 1.0, if shard < 2 { 1.0 } else { 0.0 })));
        let mut shards = normalized(&raw);
        rebalance(&mut shards, &[1, 2], 0.0);
        for total in totals(&shards).values() {
            assert_eq!((total.size, total.load), (0.5, 0.5));
        }
    }

    proptest! {
        #[test]
        fn noise_does_not_move_shards_back_and_forth(
            raw in prop::collection::vec((1..5_u32, 1.0..100.0_f64, prop_oneof![0.01..1.0_f64, 10.0..100.0_f64]), 1..40),
            noise in prop::collection::vec(prop::collection::vec(0.99..1.01_f64, 40), 10),
        ) {
            let nodes = [1, 2, 3, 4];
            let mut shards = normalized(&raw);
            rebalance(&mut shards, &nodes, 0.0);
            let mut seen = vec![placements(&shards)];
            for factors in noise {
                let measured = shards.iter().zip(&raw).zip(factors).map(|((shard, raw), factor)| (shard.node, raw.1, raw.2 * factor));
                shards = normalized(&Vec::from_iter(measured));
                rebalance(&mut shards, &nodes, 0.0);
                let now = placements(&shards);
                prop_assert!(seen.last() == Some(&now) || !seen.contains(&now));
                seen.push(now);
            }
        }
    }
}
