//! Which nodes get a row of an exchange.

use crate::cluster::metadata::map::NodeId;
use crate::pg::OidExt;
use crate::pg::catalog::{self, TypeKind};
use crate::pg::error::OrochiError;
use crate::pg::partition::key_hasher::KeyHasher;
use crate::pg::pg_sys::{self, Datum, Oid};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Serialize, Deserialize)]
pub struct Routing {
    /// The nodes that will read the rows. Rows for others are discarded.
    pub consumers: BTreeSet<NodeId>,
    /// `None` for a broadcast.
    pub partitioning: Option<Partitioning>,
}

/// Each row goes where a table would store it that is distributed by this column. That includes NULL.
#[derive(Clone, Serialize, Deserialize)]
pub struct Partitioning {
    /// Counted from 0. Its type must have a [`hash_family`], and its values are compared by a deterministic collation.
    pub column: usize,
    /// The node of each shard.
    pub placements: Vec<NodeId>,
}

fn type_entry(kind: Oid) -> Option<&'static pg_sys::TypeCacheEntry> {
    let kind = catalog::base_type(kind);
    // Enums hash by OID, also within arrays, ranges and rows.
    let is_scalar = TypeKind::of(kind) == TypeKind::Base && catalog::element_type(kind).is_invalid();
    // SAFETY: type cache entries live as long as the process.
    let entry = unsafe { &*pg_sys::lookup_type_cache(kind, pg_sys::TYPECACHE_HASH_EXTENDED_PROC as i32) };
    (is_scalar && entry.hash_extended_proc.is_valid()).then_some(entry)
}

/// The operator family by which a type is partitioned, and its input type. `None` unless all nodes compute the same hashes.
pub fn hash_family(kind: Oid) -> Option<(Oid, Oid)> {
    type_entry(kind).map(|entry| (entry.hash_opf, entry.hash_opintype))
}

/// Valid as long as the memory context in which it was created.
pub struct Partitioner {
    partitioning: Partitioning,
    hasher: KeyHasher,
}

impl Partitioner {
    pub fn new(partitioning: Partitioning, types: &[Oid]) -> Result<Self, OrochiError> {
        let entry = types.get(partitioning.column).and_then(|kind| type_entry(*kind));
        let entry = entry
            .filter(|_| !partitioning.placements.is_empty())
            .ok_or_else(|| OrochiError::Internal("an exchange has an invalid partition key".into()))?;
        // All deterministic collations hash alike.
        Ok(Self { partitioning, hasher: KeyHasher::new(entry.hash_extended_proc, pg_sys::C_COLLATION_OID) })
    }

    /// # Safety
    /// `value` must return a value of each column's type.
    #[inline]
    pub unsafe fn node(&mut self, value: impl Fn(usize) -> Option<Datum>) -> NodeId {
        let Partitioning { column, placements } = &self.partitioning;
        // SAFETY: the hasher has the extended hash function of this column's type.
        placements[unsafe { self.hasher.remainder(value(*column), placements.len()) }]
    }
}
