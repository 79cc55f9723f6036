//! Chooses shard moves. A pure function of placements and costs; a cost is a shard's size, its load, or 1.

use crate::cluster::metadata::map::NodeId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A shard of all tables in a co-location group.
#[derive(Clone, Copy, Debug)]
pub struct Shard {
    pub group: usize,
    pub node: NodeId,
    pub cost: u64,
}

/// The sums of costs on the nodes that take shards.
struct Loads {
    total: BTreeMap<NodeId, i128>,
    by_group: BTreeMap<(usize, NodeId), i128>,
}

impl Loads {
    fn of(shards: &[Shard], nodes: &[NodeId]) -> Self {
        let mut loads = Self { total: nodes.iter().map(|node| (*node, 0)).collect(), by_group: BTreeMap::new() };
        shards.iter().for_each(|shard| loads.add(shard, 1));
        loads
    }

    fn add(&mut self, shard: &Shard, sign: i128) {
        if let Some(total) = self.total.get_mut(&shard.node) {
            *total += sign * i128::from(shard.cost);
            *self.by_group.entry((shard.group, shard.node)).or_default() += sign * i128::from(shard.cost);
        }
    }

    fn shift(&mut self, shard: &mut Shard, target: NodeId) {
        self.add(shard, -1);
        shard.node = target;
        self.add(shard, 1);
    }

    fn lightest(&self) -> Option<(NodeId, i128)> {
        self.total.iter().map(|(node, load)| (*node, *load)).min_by_key(|(_, load)| *load)
    }

    fn of_group(&self, group: usize, node: NodeId) -> i128 {
        self.by_group.get(&(group, node)).copied().unwrap_or(0)
    }
}

/// Reassigns the shards that are not on `nodes`: the largest first, each to the lightest node.
pub fn drain(shards: &mut [Shard], nodes: &[NodeId]) {
    let mut loads = Loads::of(shards, nodes);
    let mut evicted: Vec<_> = shards.iter_mut().filter(|shard| !nodes.contains(&shard.node)).collect();
    evicted.sort_by_key(|shard| Reverse(shard.cost));
    for (shard, next_in_turn) in evicted.into_iter().zip(nodes.iter().cycle()) {
        let target = loads.lightest().filter(|_| shard.cost > 0).map_or(*next_in_turn, |(node, _)| node);
        loads.shift(shard, target);
    }
}

/// Drains, then reassigns shards until `nodes` differ by at most the largest shard, or by `threshold` times their average.
///
/// Each step lowers the sum of the squared loads, so this ends.
pub fn rebalance(shards: &mut [Shard], nodes: &[NodeId], threshold: f64) {
    drain(shards, nodes);
    let mut loads = Loads::of(shards, nodes);
    let tolerance = (threshold * loads.total.values().sum::<i128>() as f64 / nodes.len().max(1) as f64) as i128;
    let largest = shards.iter().map(|shard| i128::from(shard.cost)).max().unwrap_or(0);
    while let Some((target, least)) = loads.lightest() {
        // The most uneven group goes first, so that each table is spread, too.
        let rank = |shard: &Shard| {
            let (cost, gap) = (i128::from(shard.cost), loads.total.get(&shard.node)? - least);
            let group_gap = loads.of_group(shard.group, shard.node) - loads.of_group(shard.group, target);
            let helps = cost > 0 && gap > cost.max(tolerance) && (group_gap >= cost || group_gap > 0 && gap > largest);
            helps.then(|| (group_gap / cost, gap, cost))
        };
        let Some((_, index)) = shards.iter().enumerate().filter_map(|(index, shard)| Some((rank(shard)?, index))).max()
        else {
            return;
        };
        loads.shift(&mut shards[index], target);
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    fn shards() -> impl Strategy<Value = Vec<Shard>> {
        let cost = prop_oneof![0..3_u64, 900..1100_u64, 0..1_000_000_u64];
        prop::collection::vec(
            (0..4_usize, 1..7_u32, cost).prop_map(|(group, node, cost)| Shard { group, node, cost }),
            0..80,
        )
    }

    fn placements(shards: &[Shard]) -> Vec<NodeId> {
        shards.iter().map(|shard| shard.node).collect()
    }

    proptest! {
        #[test]
        fn nodes_end_within_one_shard(mut shards in shards(), count in 1..9_u32) {
            let nodes = Vec::from_iter(1..=count);
            rebalance(&mut shards, &nodes, 0.0);
            prop_assert!(shards.iter().all(|shard| nodes.contains(&shard.node)));
            let totals = Loads::of(&shards, &nodes).total;
            let spread = totals.values().max().unwrap() - totals.values().min().unwrap();
            prop_assert!(spread <= shards.iter().map(|shard| i128::from(shard.cost)).max().unwrap_or(0));
        }

        #[test]
        fn a_second_run_moves_nothing(mut shards in shards(), count in 1..9_u32, threshold in 0.0..1.0_f64) {
            let nodes = Vec::from_iter(1..=count);
            rebalance(&mut shards, &nodes, threshold);
            let first = placements(&shards);
            rebalance(&mut shards, &nodes, threshold);
            prop_assert_eq!(placements(&shards), first);
        }

        #[test]
        fn draining_moves_only_what_it_must(mut shards in shards(), count in 1..9_u32) {
            let before = placements(&shards);
            drain(&mut shards, &Vec::from_iter(1..=count));
            prop_assert!(shards.iter().zip(before).all(|(shard, old)| shard.node <= count && (old > count || shard.node == old)));
        }

        #[test]
        fn a_new_node_takes_its_share_and_nothing_else_moves(total in 1..200_u32, count in 1..9_u32) {
            let mut shards = Vec::from_iter((0..total).map(|shard| Shard { group: 0, node: 1 + shard % count, cost: 10 }));
            let before = placements(&shards);
            rebalance(&mut shards, &Vec::from_iter(1..=count + 1), 0.0);
            let moved = shards.iter().zip(before).filter(|(shard, old)| shard.node != *old).count();
            prop_assert_eq!(moved as u32, total / (count + 1));
        }
    }
}
