//! Copies one table's shard to the target, chunk by chunk, and keeps the copy up to date.

use super::catalog::{self, Definition};
use super::cold_transfer;
use super::progress::{self, Phase};
use super::request::Request;
use super::{capture, cold, restart, staging};
use crate::cluster::connection;
use crate::cluster::map::NodeId;
use crate::cluster::tables::relocation;
use crate::pg::catalog::unsharded;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::partition::attach::loaded;
use crate::pg::pg_sys::{self, ItemPointerData, Oid};
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use crate::pg::{LockMode, OpenRel, Rel, partition, server};
use std::collections::BTreeMap;

const REPLAY_BATCH_BYTES: usize = 4 << 20;

/// Its state must be rolled back together with a subtransaction that has advanced it.
#[derive(Clone)]
pub struct Transfer {
    target: NodeId,
    table: String,
    shard: Oid,
    /// The OID and name on the target.
    new_shard: (u32, String),
    /// The shard itself or its chunks, by their OIDs here.
    leaves: BTreeMap<u32, Leaf>,
}

#[derive(Clone)]
struct Leaf {
    on_target: u32,
    /// The snapshot whose contents the target has.
    position: String,
    shares_objects: bool,
}

impl Transfer {
    /// Copies the rows and builds the indexes.
    pub fn begin(table: Oid, shard: Oid, target: NodeId) -> Result<Self, OrochiError> {
        progress::enter(Phase::Copying);
        let table = catalog::name(table);
        let new_shard = match unsharded::is(shard) {
            true => Request::OpenUnsharded { table: table.clone() },
            false => Request::Create { table: table.clone(), shard: None, definition: Definition::of(shard)?.into() },
        }
        .ask(target)?;
        let mut transfer = Self { target, table: table.clone(), shard, new_shard, leaves: BTreeMap::new() };
        transfer.catch_up()?;
        progress::enter(Phase::Indexing);
        Request::BuildIndexes { table, shard: transfer.new_shard.0 }.run(target)?;
        Ok(transfer)
    }

    /// Replays what has committed, and copies new chunks.
    pub fn catch_up(&mut self) -> Result<(), OrochiError> {
        let current = catalog::leaves(self.shard);
        for oid in &current {
            let _scratch = ScratchContext::enter();
            // Keeps out rewrites, which the trigger would not see, and autovacuum, which the cutover would have to wait for.
            let open = OpenRel::table(*oid, LockMode::ShareUpdateExclusive);
            if !capture::is_installed(open.rel()) {
                return Err(restart("A table or chunk was created while the move started."));
            }
            let snapshot = LatestMvcc::take();
            let leaf = match self.leaves.get(&oid.to_u32()) {
                Some(leaf) => self.replay(*oid, leaf, capture::position(snapshot.snap()))?,
                None => self.copy(open.rel(), snapshot.snap())?,
            };
            self.leaves.insert(oid.to_u32(), leaf);
        }
        if self.leaves.len() == current.len() { Ok(()) } else { Err(restart("A chunk was detached.")) }
    }

    fn copy(&self, leaf: Rel, snapshot: Snap) -> Result<Leaf, OrochiError> {
        let (on_target, name) = if leaf.oid() == self.shard {
            self.new_shard.clone()
        } else {
            Request::Create {
                table: self.table.clone(),
                shard: Some(self.new_shard.0),
                definition: Definition::of(leaf.oid())?.into(),
            }
            .ask(self.target)?
        };
        let shares_objects = cold_transfer::send(leaf, snapshot, (self.target, on_target), |tids| {
            self.send_rows(leaf, snapshot, tids, &name)
        })?;
        Ok(Leaf { on_target, position: capture::position(snapshot), shares_objects })
    }

    fn send_rows(
        &self,
        leaf: Rel,
        snapshot: Snap,
        tids: Option<&[ItemPointerData]>,
        to: &str,
    ) -> Result<(), OrochiError> {
        let links = [connection::to(self.target)?];
        let send = || relocation::send_rows(leaf, snapshot, tids, to, &links, progress::add_rows);
        // Only rows in stripes are compressed, and can go to the object store.
        server::with_setting(c"orochi.row_store_rows", Some(c"0"), || {
            if relocation::is_verbatim() { send() } else { staging::as_loader(leaf, send) }
        })
    }

    fn replay(&self, oid: Oid, leaf: &Leaf, position: String) -> Result<Leaf, OrochiError> {
        let send = |changes| Request::Replay { relation: leaf.on_target, changes }.run(self.target);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        capture::read(oid, &leaf.position, &position, |change| {
            bytes += change.0.len() + size_of_val(&change);
            batch.push(change);
            if bytes < REPLAY_BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            send(std::mem::take(&mut batch))
        })?;
        if !batch.is_empty() {
            send(batch)?;
        }
        Ok(Leaf { position, ..*leaf })
    }

    /// Attaches the copy and drops the original. The table must be locked exclusively on both nodes.
    pub fn switch(mut self, number: u32) -> Result<(), OrochiError> {
        // Statements can also name a shard or chunk directly.
        drop(OpenRel::table(self.shard, LockMode::AccessExclusive));
        partition::family(self.shard, LockMode::AccessExclusive);
        self.catch_up()?;
        for (oid, leaf) in self.leaves.iter().filter(|(_, leaf)| leaf.shares_objects) {
            Request::AdoptObjects { relation: leaf.on_target, groups: cold::release((*oid).into()) }
                .run(self.target)?;
        }
        if unsharded::is(self.shard) {
            return Ok(());
        }
        Request::Attach { table: self.table, shard: self.new_shard.0, number }.run(self.target)?;
        let derived_keys = "SELECT oid::bigint FROM pg_constraint WHERE confrelid = $1 AND conparentid <> 0";
        catalog::oids(derived_keys, &[self.shard.into()]).into_iter().for_each(loaded::drop_derived_key);
        loaded::drop_object(pg_sys::RelationRelationId, self.shard);
        Ok(())
    }
}
