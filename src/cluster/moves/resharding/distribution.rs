//! Distributes local or single-shard tables. The mover runs on the node that has their rows.

use super::step::{Step, outdated};
use crate::cluster::ddl::AllNodes;
use crate::cluster::ddl::conversion::concurrent::Conversion;
use crate::cluster::ddl::conversion::linked_tables::{self, Member};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::moves::{Move, Origin, Resharding};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::moves::cutover::{Operation, node_ids};
use crate::cluster::moves::locking::Scope;
use crate::cluster::moves::request::Request;
use crate::cluster::moves::routing::Routing;
use crate::cluster::moves::transfer::Transfer;
use crate::cluster::moves::{capture, catalog, published};
use crate::cluster::transport::rpc::Rpc;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, server};
use std::cell::Cell;

pub struct Distributing<'a> {
    group: &'a str,
    nodes: &'a AllNodes,
    plan: Plan,
    conversion: Conversion<'a>,
    transfers: Vec<Transfer>,
    locks_sequences_first: Cell<bool>,
}

struct Plan {
    members: Vec<Member>,
    /// The node of each new shard.
    placements: Vec<NodeId>,
}

/// What the cluster map records about these tables, the first of which the user has named.
pub fn origin(members: &[Member], column: &str) -> Origin {
    let column = column.into();
    match members.first().and_then(|first| Distribution::of(first.table)) {
        Some(Distribution::Hash { group, .. }) => Origin::SingleShard { group, column },
        _ => Origin::Local { tables: members.iter().map(|member| member.table.to_u32()).collect(), column },
    }
}

impl Plan {
    fn new(running: &Move, resharding: &Resharding, column: &str, lock: LockMode) -> Result<Self, OrochiError> {
        let table = catalog::find(&resharding.table);
        let members = server::with_system_names(|| linked_tables::find(table, column, lock));
        let is_current = origin(&members, column) == resharding.origin && !unsharded::is_remote(table);
        let placements = map::current()?.and_then(|map| map.groups.get(&running.group).cloned()).filter(|_| is_current);
        Ok(Self { members, placements: placements.ok_or_else(|| outdated(resharding))? })
    }

    fn tables(&self) -> Vec<Oid> {
        self.members.iter().map(|member| member.table).collect()
    }

    fn leaves(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| RelKind::of(member.table) == RelKind::TABLE)
    }
}

/// Starts change capture, in transactions of its own.
pub fn prepare(running: &Move, resharding: &Resharding, column: &str) {
    let leaves = server::transaction(|| {
        let plan = Plan::new(running, resharding, column, LockMode::AccessShare).or_raise();
        published::check(&plan.tables(), &plan.placements).or_raise();
        Vec::from_iter(plan.leaves().map(|leaf| leaf.table.to_u32()))
    });
    for relation in leaves {
        server::transaction(|| Step::Capture { relation }.run(running.source).or_raise());
    }
}

pub fn copy<'a>(
    running: &'a Move,
    resharding: &Resharding,
    column: &str,
    nodes: &'a AllNodes,
) -> Result<Distributing<'a>, OrochiError> {
    let plan = Plan::new(running, resharding, column, LockMode::ShareUpdateExclusive)?;
    let conversion = Conversion::begin(&plan.tables(), nodes);
    let divide = |leaf: &Member| {
        let routing = Routing { column: leaf.column.clone(), shards: resharding.shards };
        Transfer::divided(leaf.table, leaf.table, routing, (0..).zip(plan.placements.iter().copied()))
    };
    let transfers = plan.leaves().map(divide).collect::<Result<_, _>>()?;
    Ok(Distributing {
        group: &running.group,
        nodes,
        plan,
        conversion,
        transfers,
        locks_sequences_first: Cell::new(false),
    })
}

impl Operation for Distributing<'_> {
    fn scope(&self) -> Scope {
        Scope { group: self.group.into(), joining: self.plan.tables().into_iter().map(catalog::name).collect() }
    }

    fn catch_up(&mut self) -> Result<(), OrochiError> {
        self.transfers.iter_mut().try_for_each(Transfer::catch_up)
    }

    fn hand_over(&self) -> Result<(), OrochiError> {
        published::hand_over(&self.plan.tables(), &self.plan.placements)
    }

    fn switch(&self, lock: impl FnOnce() -> Result<(), OrochiError>) -> Result<(), OrochiError> {
        // A transaction that has called `nextval` waits at the gate with the sequence's lock, so attempts alternate the lock order.
        if self.locks_sequences_first.replace(!self.locks_sequences_first.get()) {
            self.conversion.lock_sequences();
        }
        lock()?;
        self.conversion.lock_sequences();
        self.conversion.link();
        self.hand_over()?;
        self.transfers.iter().try_for_each(Transfer::finish)?;
        capture::uninstall(&self.plan.tables());
        let tables = self.plan.members.iter().map(|it| (catalog::name(it.table), it.column.clone())).collect();
        let (group, shards) = (self.group.into(), self.plan.placements.len() as u32);
        Step::Partition { tables, group, shards }.broadcast(&node_ids(&self.nodes.map))?;
        Request::run_all(self.transfers.iter().flat_map(Transfer::attach_requests))?;
        self.conversion.finish();
        Ok(())
    }
}
