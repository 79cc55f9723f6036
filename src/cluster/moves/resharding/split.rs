//! Multiplies the shard count of a co-location group. Each node divides its own shards, so no row leaves its node or its
//! replication stream.

use super::step::{Step, outdated, sharded_tables};
use crate::cluster::metadata::map::moves::{Move, Resharding, split_placements};
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::moves::catalog;
use crate::cluster::moves::cutover::{self, Operation};
use crate::cluster::moves::locking::Scope;
use crate::cluster::moves::progress::{self, Phase};
use crate::cluster::moves::transfer::Transfer;
use crate::cluster::transport::rpc::{Rpc, in_parallel};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::server;
use std::collections::BTreeMap;

pub struct Split<'a> {
    old_group: &'a str,
    group: &'a str,
    shards: u32,
    /// For every node, also one without shards.
    transfers: BTreeMap<NodeId, Vec<Transfer>>,
}

/// Checks a group on all nodes, and returns the node, OID and size of each relation that stores its rows.
pub fn check(map: &ClusterMap, group: &str) -> Result<Vec<(NodeId, u32, u64)>, OrochiError> {
    let mut all = Vec::new();
    for node in &map.nodes {
        let leaves: Vec<(u32, u64)> = Step::CheckSplit { group: group.into() }.ask(node.id)?;
        all.extend(leaves.into_iter().map(|(oid, bytes)| (node.id, oid, bytes)));
    }
    Ok(all)
}

/// Starts change capture, in transactions of its own. A node that did not know of the split would remove the triggers.
pub fn prepare(group: &str) {
    let map = server::transaction(|| cutover::begin().or_raise().map);
    for (node, relation, _) in server::transaction(|| server::with_system_names(|| check(&map, group)).or_raise()) {
        server::transaction(|| Step::Capture { relation }.run(node).or_raise());
    }
}

/// All nodes copy at the same time, one shard each.
pub fn copy<'a>(
    running: &'a Move,
    resharding: &Resharding,
    old_group: &'a str,
    map: &ClusterMap,
) -> Result<Split<'a>, OrochiError> {
    let shards = resharding.shards;
    let is_current = |old: &&Vec<NodeId>| map.groups.get(&running.group) == Some(&split_placements(old, shards));
    let placements = map.groups.get(old_group).filter(is_current).ok_or_else(|| outdated(resharding))?;
    let mut transfers = BTreeMap::from_iter(map.nodes.iter().map(|node| (node.id, Vec::new())));
    for table in sharded_tables(old_group).map(catalog::name) {
        for round in 0.. {
            let _scratch = ScratchContext::enter();
            let steps = BTreeMap::from_iter(transfers.keys().filter_map(|&node| {
                let (shard, _) = (0..).zip(placements).filter(|(_, owner)| **owner == node).nth(round)?;
                Some((node, Step::Divide { table: table.clone(), shard, node, shards }))
            }));
            if steps.is_empty() {
                break;
            }
            progress::enter(Phase::Copying);
            for (node, transfer) in in_parallel::<_, Transfer>(&steps)? {
                if node != map.me {
                    progress::add_rows(transfer.routed_rows);
                }
                transfers.entry(node).or_default().push(transfer);
            }
        }
    }
    Ok(Split { old_group, group: &running.group, shards, transfers })
}

impl Split<'_> {
    fn steps(&self, step: impl Fn(Vec<Transfer>) -> Step) -> BTreeMap<NodeId, Step> {
        self.transfers.iter().map(|(node, transfers)| (*node, step(transfers.clone()))).collect()
    }
}

impl Operation for Split<'_> {
    fn scope(&self) -> Scope {
        Scope::of_group(self.old_group)
    }

    fn catch_up(&mut self) -> Result<(), OrochiError> {
        self.transfers = in_parallel(&self.steps(Step::CatchUp))?.into_iter().collect();
        Ok(())
    }

    fn switch(&self, lock: impl FnOnce() -> Result<(), OrochiError>) -> Result<(), OrochiError> {
        let Self { old_group, group, shards, .. } = *self;
        let steps = self.steps(|transfers| Step::ReplaceShards {
            transfers,
            old_group: old_group.into(),
            group: group.into(),
            shards,
        });
        lock()?;
        in_parallel::<_, ()>(&steps).map(drop)
    }
}
