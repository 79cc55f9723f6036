//! Which chunks can be merged, and with which others.

use crate::cluster::moves::catalog::Definition;
use crate::columnar::store::Store;
use crate::columnar::{am, stripe};
use crate::hypertable::created;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::storage::{disk_usage, locks};
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::{LockMode, OpenRel, spi};

/// Whether a new chunk of hypertable `$2` can replace chunk `$1`. Subscribers must not know a chunk by its own name.
const IS_REPLACEABLE: &str = "SELECT c.relpersistence = 'p' AND c.reltablespace = h.reltablespace AND a.amname IN ('heap', 'columnar')
        AND NOT EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = $1) AND NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = $1)
        AND NOT EXISTS (SELECT FROM pg_publication p, pg_get_publication_tables(p.pubname::text) t WHERE NOT p.pubviaroot AND t.relid = $1)
    FROM pg_class c JOIN pg_am a ON a.oid = c.relam, pg_class h WHERE c.oid = $1 AND h.oid = $2";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    Heap,
    Columnar,
    Cold,
    /// Columnar without rows. Tiering leaves these between cold chunks.
    Empty,
}

#[derive(Clone, Copy)]
pub struct Source {
    pub storage: Storage,
    /// With indexes and objects.
    pub bytes: i64,
    pub created_at: i64,
}

impl Source {
    /// Locks a chunk. `None` if it is gone, frozen, attached by a user, or has properties that a merge would lose.
    pub fn of(hypertable: Oid, chunk: Oid, lock: LockMode) -> Option<Self> {
        locks::lock_relation(chunk, lock);
        let (open, created_at) = (OpenRel::locked(chunk)?, created::of(chunk)?);
        Definition::of(chunk).ok()?;
        spi::one::<bool>(IS_REPLACEABLE, &[chunk.into(), hypertable.into()])?.then_some(())?;
        let mut source = Self { storage: Storage::Heap, bytes: disk_usage::total(chunk)?, created_at };
        if am::is_columnar(open.rel()) {
            let store = Store::open(open.rel()).filter(|store| store.has_block(0));
            source.storage = if store.is_some() { Storage::Columnar } else { Storage::Empty };
            let stripes = store.map(|store| stripe::list(&store, LatestMvcc::take().snap()).or_raise());
            for object in stripes.iter().flatten().filter_map(|stripe| stripe.meta.cold) {
                source.storage = (!object.frozen).then_some(Storage::Cold)?;
                source.bytes += object.len as i64;
            }
        }
        Some(source)
    }

    /// Both as one chunk, unless their tiers differ. It is as new as the newer one, so retention never drops rows early.
    pub fn combine(self, other: Self) -> Option<Self> {
        let storage = match (self.storage, other.storage) {
            (Storage::Empty, storage) | (storage, Storage::Empty) if storage != Storage::Heap => storage,
            (own, other) => (own == other).then_some(own)?,
        };
        Some(Self { storage, bytes: self.bytes + other.bytes, created_at: self.created_at.max(other.created_at) })
    }
}
