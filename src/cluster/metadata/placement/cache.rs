//! Each backend's cache of the shards attached to tables. Relation cache invalidations clear it.

use crate::cluster::metadata::definition::{self, Distribution, PROVIDER};
use crate::pg::access::{heap, row_scan};
use crate::pg::catalog;
use crate::pg::catalog::invalidation::Listener;
use crate::pg::catalog::unsharded::{self, Rows};
use crate::pg::pg_sys::{self, Oid, TransactionId};
use crate::pg::transaction::horizon::precedes;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, partition, server};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// A distributed or reference table.
pub struct Table {
    pub oid: Oid,
    pub distribution: Distribution,
    /// By shard number. An unsharded table counts as its own shard. Empty for other tables without shards.
    pub attached: Vec<bool>,
    /// The token of a move whose cutover is known not to have committed. The cutover invalidates this entry.
    pub precedes_cutover: Cell<Option<i64>>,
    labeled_by: Option<TransactionId>,
    /// The full ids of the transactions that labeled it or attached shards. They are also the ones that brought its rows.
    filled_by: BTreeSet<u64>,
}

thread_local! {
    static TABLES: RefCell<BTreeMap<u32, Option<Rc<Table>>>> = const { RefCell::new(BTreeMap::new()) };
    static SHARDS: RefCell<BTreeMap<u32, Option<(Oid, Oid)>>> = const { RefCell::new(BTreeMap::new()) };

}

/// Raises nothing.
fn invalidate(relation: Oid) {
    // An entry depends on all ancestors of its partition.
    SHARDS.take();
    TABLES.with_borrow_mut(|tables| match relation {
        Oid::INVALID => tables.clear(),
        _ => drop(tables.remove(&relation.to_u32())),
    });
}

/// `None` for other relations.
pub fn get(relation: Oid) -> Option<Rc<Table>> {
    if !catalog::is_user_defined(relation) {
        return None;
    }
    if let Some(known) = TABLES.with_borrow(|tables| tables.get(&relation.to_u32()).cloned()) {
        return known;
    }
    static INVALIDATIONS: Listener = Listener::new(invalidate);
    let before = INVALIDATIONS.count();
    let table = Table::load(relation).map(Rc::new);
    if INVALIDATIONS.count() == before {
        TABLES.with_borrow_mut(|tables| tables.insert(relation.to_u32(), table.clone()));
    }
    table
}

/// The shard that a locked partition is, or is a chunk of. Only after [`get`], which registers the invalidation callback.
pub fn shard_of(relation: Oid) -> Option<Oid> {
    table_and_shard(relation).map(|(_, shard)| shard)
}

/// The distributed table of a locked shard; `None` for chunks and other relations.
pub fn table_of_shard(relation: Oid) -> Option<Oid> {
    get(relation)
        .is_none()
        .then(|| table_and_shard(relation))?
        .filter(|(_, shard)| *shard == relation)
        .map(|(table, _)| table)
}

fn table_and_shard(relation: Oid) -> Option<(Oid, Oid)> {
    if let Some(known) = SHARDS.with_borrow(|shards| shards.get(&relation.to_u32()).copied()) {
        return known;
    }
    let shard = definition::table_of_shard(relation).map(|table| {
        (table, partition::ancestors(relation).take_while(|ancestor| *ancestor != table).last().unwrap_or(relation))
    });
    SHARDS.with_borrow_mut(|shards| shards.insert(relation.to_u32(), shard));
    shard
}

impl Table {
    fn load(oid: Oid) -> Option<Self> {
        let distribution = Distribution::of(oid)?;
        let (attached, attached_by) = match distribution {
            Distribution::Hash { shards, .. } if definition::has_own_shards(oid) => {
                (attached(oid, shards as usize), row_scan::attached_by(oid))
            }
            _ => (Vec::from_iter(unsharded::rows(oid).map(|rows| rows == Rows::Here)), Vec::new()),
        };
        let (labeled_by, next) = (row_scan::labeled_by(oid, PROVIDER), server::next_transaction_id());
        let unfrozen = attached_by.into_iter().chain(labeled_by).filter(|xid| Xid::from(*xid).is_normal());
        let filled_by =
            unfrozen.map(|xid| next.saturating_sub((next as u32).wrapping_sub(xid.into()).into())).collect();
        Some(Self { oid, distribution, attached, precedes_cutover: Cell::new(None), labeled_by, filled_by })
    }

    pub fn group(&self) -> Option<&str> {
        self.distribution.group()
    }

    pub fn is_being_created(&self) -> bool {
        self.labeled_by.is_some_and(heap::is_current)
    }

    pub fn is_visible_to(&self, snapshot: Snap) -> bool {
        let is_seen = |xid: &u64| precedes((*xid as u32).into(), snapshot.oldest()) || !snapshot.misses(*xid);
        snapshot.kind() != crate::pg::transaction::snapshot::Kind::Mvcc
            || self.filled_by.iter().all(is_seen)
            || unsharded::is_remote(self.oid)
            || self.is_new_empty_partition(snapshot)
    }

    /// Adding a range or list partition must not fail the running transactions that read its parent.
    fn is_new_empty_partition(&self, snapshot: Snap) -> bool {
        let is_empty = |shard| OpenRel::table(shard, LockMode::AccessShare).rel().physical_blocks() == 0;
        self.filled_by.iter().all(|xid| Some((*xid as u32).into()) == self.labeled_by)
            && partition::topmost(self.oid).and_then(get).is_some_and(|root| root.is_visible_to(snapshot))
            && partition::leaves(self.oid).into_iter().all(is_empty)
    }
}

/// On a single server, the owner may have split a shard into partitions with a larger modulus.
fn attached(table: Oid, shards: usize) -> Vec<bool> {
    let open = OpenRel::table(table, LockMode::AccessShare);
    // SAFETY: the table is open and hash-partitioned, so it has an index for each remainder, which is negative without a partition.
    let partitions = unsafe {
        let bounds = (*pg_sys::RelationGetPartitionDesc(open.rel().raw(), true)).boundinfo.as_ref();
        bounds.map_or(&[-1][..], |bounds| std::slice::from_raw_parts(bounds.indexes, bounds.nindexes as usize))
    };
    let is_covered = |shard| {
        (shard..shards.max(partitions.len()))
            .step_by(shards)
            .all(|remainder| partitions[remainder % partitions.len()] >= 0)
    };
    (0..shards).map(is_covered).collect()
}
