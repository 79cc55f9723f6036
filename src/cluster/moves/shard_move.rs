//! Moves one shard of a co-location group to another node.

use super::catalog::{self, Definition};
use super::cutover::Operation;
use super::locking::Scope;
use super::request::Request;
use super::transfer::Transfer;
use super::{capture, published};
use crate::cluster::metadata::map::ClusterMap;
use crate::cluster::metadata::map::moves::Move;
use crate::cluster::sequences::ddl::{Sequence, placement};
use crate::cluster::transport::rpc::Rpc;
use crate::pg::catalog::unsharded;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server;

pub struct ShardMove<'a> {
    running: &'a Move,
    map: &'a ClusterMap,
    transfers: Vec<Transfer>,
    counters: Vec<Sequence>,
}

/// Starts change capture, in transactions of its own.
pub fn prepare(running: &Move) {
    let leaves = server::transaction(|| {
        published::check(&catalog::tables(&running.group), &[running.target]).or_raise();
        Vec::from_iter(catalog::shards(running).or_raise().into_iter().flat_map(|(_, shard)| catalog::leaves(shard)))
    });
    for leaf in leaves {
        server::transaction(|| {
            capture::prepare_to_lock(leaf);
            // Refuses what cannot be moved before anything is copied.
            if !unsharded::is(leaf) {
                Definition::of(leaf).or_raise();
            }
            capture::install(leaf);
        });
    }
}

impl<'a> ShardMove<'a> {
    pub fn copy(running: &'a Move, map: &'a ClusterMap) -> Result<Self, OrochiError> {
        let copy = |(table, shard)| Transfer::whole(table, shard, running.shard, running.target);
        let transfers = catalog::shards(running)?.into_iter().map(copy).collect::<Result<_, _>>()?;
        Ok(Self { running, map, transfers, counters: placement::counters_of_group(map, &running.group) })
    }
}

impl Operation for ShardMove<'_> {
    fn scope(&self) -> Scope {
        Scope::of_group(&self.running.group)
    }

    fn catch_up(&mut self) -> Result<(), OrochiError> {
        self.transfers.iter_mut().try_for_each(Transfer::catch_up)
    }

    fn hand_over(&self) -> Result<(), OrochiError> {
        published::hand_over(&catalog::tables(&self.running.group), &[self.running.target])
    }

    fn switch(&self, lock: impl FnOnce() -> Result<(), OrochiError>) -> Result<(), OrochiError> {
        let Move { group, source, target, .. } = self.running;
        lock()?;
        for transfer in &self.transfers {
            transfer.finish()?;
            if !unsharded::is(transfer.source()) {
                Request::run_all(transfer.attach_requests())?;
                transfer.drop_source();
            }
        }
        if catalog::tables(group).into_iter().any(unsharded::is) {
            for node in [target, source] {
                Request::PlaceUnsharded { group: group.clone(), is_here: node == target }.run(*node)?;
            }
        }
        // Last, when even the writers that name a shard directly are locked out.
        self.hand_over()?;
        placement::move_counters(self.map, &self.counters, *target);
        Ok(())
    }
}
