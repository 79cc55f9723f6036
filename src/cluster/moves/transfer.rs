//! Copies a shard or an unsharded table to new shards, chunk by chunk, and keeps them up to date.

use super::catalog::{self, Definition};
use super::progress::{self, Phase};
use super::relocation::{self, Destination};
use super::request::Request;
use super::routing::Routing;
use super::{capture, cold, cold_transfer, restart, staging};
use crate::cluster::ddl::unsharded::reshape;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport;
use crate::cluster::transport::rpc::Rpc;
use crate::partitioning::sys::attach::loaded;
use crate::pg::catalog::{Catalog, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{ItemPointerData, Oid};
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use crate::pg::{LockMode, OpenRel, Rel, partition, server};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const REPLAY_BATCH_BYTES: usize = 4 << 20;

/// Its state must be rolled back together with a subtransaction that has advanced it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Transfer {
    table: String,
    source: u32,
    /// `None` if the only new shard gets all rows.
    routing: Option<Routing>,
    new_shards: Vec<Destination>,
    /// Their shard numbers, ascending.
    numbers: Vec<u32>,
    /// The source itself or its chunks, by their OIDs here.
    leaves: BTreeMap<u32, Leaf>,
    /// How many rows the initial copy has routed.
    pub routed_rows: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Leaf {
    /// One in each new shard.
    copies: Vec<Destination>,
    /// The snapshot whose contents they have.
    position: String,
    shares_objects: bool,
}

fn create(node: NodeId, request: &Request) -> Result<Destination, OrochiError> {
    let _scratch = ScratchContext::enter();
    request.ask(node).map(|(oid, name)| Destination { node, oid, name })
}

impl Transfer {
    /// Copies a shard to another node.
    pub fn whole(table: Oid, shard: Oid, number: u32, target: NodeId) -> Result<Self, OrochiError> {
        progress::enter(Phase::Copying);
        let table = catalog::name(table);
        let request = match unsharded::is(shard) {
            true => Request::OpenUnsharded { table: table.clone() },
            false => Request::Create { table: table.clone(), shard: None, definition: Definition::of(shard)?.into() },
        };
        Self::begin(table, shard, None, vec![(number, create(target, &request)?)])
    }

    /// Divides a table, or one of its shards, among new shards with these numbers and nodes.
    pub fn divided(
        table: Oid,
        source: Oid,
        routing: Routing,
        placements: impl Iterator<Item = (u32, NodeId)>,
    ) -> Result<Self, OrochiError> {
        progress::enter(Phase::Copying);
        // The old shards keep their names until the cutover.
        let (template, suffix) = match source == table {
            true => (Definition::for_shards_of(table), String::new()),
            false => (Definition::of(source)?, format!("_of_{}", routing.shards)),
        };
        let table = catalog::name(table);
        let new_shards = placements.map(|(number, node)| {
            let mut definition = Box::new(template.clone());
            definition.name_suffix = format!("shard_{number}{suffix}");
            Ok((number, create(node, &Request::Create { table: table.clone(), shard: None, definition })?))
        });
        let new_shards = new_shards.collect::<Result<_, OrochiError>>()?;
        Self::begin(table, source, Some(routing), new_shards)
    }

    /// Copies the rows and builds the indexes.
    fn begin(
        table: String,
        source: Oid,
        routing: Option<Routing>,
        new_shards: Vec<(u32, Destination)>,
    ) -> Result<Self, OrochiError> {
        let (source, (numbers, new_shards)) = (source.to_u32(), new_shards.into_iter().unzip());
        let mut transfer =
            Self { table, source, routing, new_shards, numbers, leaves: BTreeMap::new(), routed_rows: 0 };
        capture::hold_log();
        transfer.catch_up()?;
        progress::enter(Phase::Indexing);
        let build =
            |new: &Destination| (new.node, Request::BuildIndexes { table: transfer.table.clone(), shard: new.oid });
        Request::run_all(transfer.new_shards.iter().map(build))?;
        Ok(transfer)
    }

    pub fn source(&self) -> Oid {
        self.source.into()
    }

    /// Replays what has committed, and copies new chunks.
    pub fn catch_up(&mut self) -> Result<(), OrochiError> {
        let current = catalog::leaves(self.source());
        for oid in &current {
            let _scratch = ScratchContext::enter();
            // Keeps out rewrites, which the trigger would not see, and autovacuum, which the cutover would have to wait for.
            let open = OpenRel::table(*oid, LockMode::ShareUpdateExclusive);
            if !capture::is_installed(open.rel()) {
                return Err(restart("A table or chunk was created while the move started."));
            }
            let snapshot = LatestMvcc::take();
            let leaf = match self.leaves.get(&oid.to_u32()) {
                Some(leaf) => self.replay(open.rel(), leaf, capture::position(snapshot.snap()))?,
                None => self.copy(open.rel(), snapshot.snap())?,
            };
            self.leaves.insert(oid.to_u32(), leaf);
        }
        if self.leaves.len() == current.len() { Ok(()) } else { Err(restart("A chunk was detached.")) }
    }

    fn copy(&mut self, leaf: Rel, snapshot: Snap) -> Result<Leaf, OrochiError> {
        let mut copies = self.new_shards.clone();
        if leaf.oid() != self.source() {
            let chunk = Definition::of(leaf.oid())?;
            for copy in &mut copies {
                let (table, definition) = (self.table.clone(), chunk.clone().into());
                *copy = create(copy.node, &Request::Create { table, shard: Some(copy.oid), definition })?;
            }
        }
        let mut shares_objects = false;
        if let Some(routing) = &self.routing {
            let router = routing.for_rows_of(leaf, &self.numbers)?;
            into_stripes(|| {
                relocation::scatter_rows(leaf, snapshot, &copies, |values, nulls| {
                    self.routed_rows += 1;
                    progress::add_rows(1);
                    router.route(values, nulls)
                })
            })?;
        } else if let [to] = &copies[..] {
            shares_objects =
                cold_transfer::send(leaf, snapshot, (to.node, to.oid), |tids| send_rows(leaf, snapshot, tids, to))?;
        }
        Ok(Leaf { copies, position: capture::position(snapshot), shares_objects })
    }

    fn replay(&self, source: Rel, leaf: &Leaf, position: String) -> Result<Leaf, OrochiError> {
        let mut router = self.routing.as_ref().map(|routing| routing.for_rows_of(source, &self.numbers)).transpose()?;
        let send = |batches: BTreeMap<usize, _>| {
            let _scratch = ScratchContext::enter();
            let batches = batches.into_iter().map(|(index, changes)| (&leaf.copies[index], changes));
            Request::run_all(batches.map(|(to, changes)| (to.node, Request::Replay { relation: to.oid, changes })))
        };
        let (mut batches, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), 0);
        capture::read(source.oid(), &leaf.position, &position, |change| {
            bytes += change.0.len() + size_of_val(&change);
            let index = router.as_mut().map_or(Ok(0), |router| router.route_text(&change.0))?;
            batches.entry(index).or_default().push(change);
            if bytes < REPLAY_BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            send(std::mem::take(&mut batches))
        })?;
        send(batches)?;
        Ok(Leaf { position, ..leaf.clone() })
    }

    /// Replays the last changes. The table must be locked exclusively on all nodes.
    pub fn finish(&self) -> Result<(), OrochiError> {
        // Statements can also name a shard or chunk directly.
        drop(OpenRel::table(self.source(), LockMode::AccessExclusive));
        partition::family(self.source(), LockMode::AccessExclusive);
        let mut finished = self.clone();
        finished.catch_up()?;
        for (oid, leaf) in finished.leaves.iter().filter(|(_, leaf)| leaf.shares_objects) {
            for to in &leaf.copies {
                Request::AdoptObjects { relation: to.oid, groups: cold::release((*oid).into()) }.run(to.node)?;
            }
        }
        Ok(())
    }

    pub fn attach_requests(&self) -> impl Iterator<Item = (NodeId, Request)> {
        let shards = self.new_shards.iter().zip(&self.numbers);
        shards.map(|(new, &number)| (new.node, Request::Attach { table: self.table.clone(), shard: new.oid, number }))
    }

    /// For a source that is a shard.
    pub fn drop_source(&self) {
        reshape::drop_derived_keys(self.source());
        loaded::drop_object(Catalog::Relation.oid(), self.source());
    }
}

fn send_rows(leaf: Rel, snapshot: Snap, tids: Option<&[ItemPointerData]>, to: &Destination) -> Result<(), OrochiError> {
    let links = [transport::to(to.node)?];
    let send = || relocation::send_rows(leaf, snapshot, tids, &to.name, &links, progress::add_rows);
    into_stripes(|| if relocation::is_verbatim() { send() } else { staging::as_loader(leaf, send) })
}

/// Only rows in stripes are compressed, and can go to the object store.
fn into_stripes<R>(load: impl FnOnce() -> R) -> R {
    server::with_setting(c"orochi.row_store_rows", Some(c"0"), load)
}
