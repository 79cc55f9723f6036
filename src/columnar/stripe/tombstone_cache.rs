//! Backend-local cache of each stripe's tombstones.
//!
//! A committed tombstone is visible to every later snapshot, and writers increment a shared counter between creating a
//! tombstone and committing. A set that involved no in-progress transaction therefore stays valid until the counter
//! changes. Standbys have no counts and do not cache.

use super::cache::{self, Entry, Part};
use crate::columnar::store::Store;
use crate::columnar::store::key::{ROWS_PER_BLOCK, RowNumber};
use crate::columnar::store::tombstones::TombstoneSet;
use crate::pg::access::relation::FileId;
use crate::pg::server::shmem::Area;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use crate::pg::{compat, server};
use orochi_encoding::StripeMeta;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

const COUNTS: usize = 4096;
/// Row numbers per counter. Tables may share counters.
const ROWS_PER_COUNTER: u64 = 1024 * ROWS_PER_BLOCK;
/// A stripe that spans more counters is not cached.
const MAX_NEIGHBORHOODS: u64 = 16;

/// How many rows of stripes have been marked as deleted.
pub static AREA: Area<TombstoneCounts> = Area::new(c"orochi mark counts");

/// Counters of inserted tombstones, in shared memory.
pub struct TombstoneCounts([AtomicU64; COUNTS]);

impl Default for TombstoneCounts {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl TombstoneCounts {
    fn of(&self, file: FileId, neighborhood: u64) -> &AtomicU64 {
        &self.0[(file.scattered() + neighborhood as usize) % COUNTS]
    }

    /// The sum of a stripe's counters, which changes whenever one of them does.
    fn sum(&self, file: FileId, meta: &StripeMeta) -> Option<u64> {
        let neighborhoods = meta.first_row / ROWS_PER_COUNTER..=meta.last_row / ROWS_PER_COUNTER;
        let few = neighborhoods.end() - neighborhoods.start() < MAX_NEIGHBORHOODS;
        few.then(|| neighborhoods.map(|number| self.of(file, number).load(Ordering::Acquire)).sum())
    }
}

/// Counts an inserted tombstone. Its transaction must not have committed yet.
pub fn count(file: FileId, row: RowNumber) {
    if let Some(counts) = AREA.get() {
        counts.of(file, row.0 / ROWS_PER_COUNTER).fetch_add(1, Ordering::Release);
    }
}

/// The tombstones of a stripe that every snapshot sees from `since` on.
#[derive(Clone)]
pub struct CachedTombstones {
    dead: Rc<TombstoneSet>,
    count: u64,
    /// All transactions before this one had ended.
    since: Xid,
}

impl CachedTombstones {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        size_of_val(self.dead.words())
    }
}

/// Maximum number of words passed to parallel workers.
const MAX_SERIALIZED: usize = 1 << 20;

/// Serializes a table's cached tombstones, so that parallel workers need not read them. Each stripe has its blob id,
/// count, `since`, length and words.
pub fn serialize(store: &Store) -> Vec<u64> {
    let mut words = Vec::new();
    for (blob, known) in cache::tombstones(store.relation().file()) {
        let len = 2 * known.dead.words().len();
        let fits = words.len() + len <= MAX_SERIALIZED;
        // Workers read whatever is omitted.
        if fits && words.try_reserve(len + 4).is_ok() {
            words.extend([u64::from(blob), known.count, u64::from(known.since.to_u32()), len as u64]);
            words.extend(known.dead.words().iter().flat_map(|(word, bits)| [*word, *bits]));
        }
    }
    words
}

/// Caches what the leader has serialized.
pub fn restore(store: &Store, mut words: &[u64]) {
    while let [blob, count, since, len, rest @ ..] = words
        && let Some((rows, rest)) = rest.split_at_checked(*len as usize)
    {
        let mut dead = Vec::new();
        if dead.try_reserve_exact(rows.len() / 2).is_ok() {
            dead.extend(rows.as_chunks().0.iter().map(|[word, bits]| (*word, *bits)));
            let known = CachedTombstones { dead: Rc::new(dead.into()), count: *count, since: (*since as u32).into() };
            cache::put(store.relation().file(), *blob as u32, Part::Tombstones, Entry::Tombstones(known));
        }
        words = rest;
    }
}

/// The tombstones of a stripe that the snapshot sees.
pub fn of_stripe(store: &Store, meta: &StripeMeta, snapshot: Snap) -> Rc<TombstoneSet> {
    let may_remember =
        snapshot.is_plain() && !state::is_serializable() && !compat::snapshots_expire() && !server::in_recovery();
    let file = store.relation().file();
    // The count has to be read before the tombstones are.
    let count = AREA.get().filter(|_| may_remember).and_then(|counts| counts.sum(file, meta));
    let Some(count) = count else { return Rc::new(TombstoneSet::of_stripe(store, meta, snapshot)) };
    let (blob, part) = (meta.blob.id, Part::Tombstones);
    if let Some(Entry::Tombstones(known)) = cache::get(file, blob, part)
        && known.count == count
        && !snapshot.is_older_than(known.since)
    {
        return known.dead;
    }
    let (dead, settled) = TombstoneSet::read(store, RowNumber(meta.first_row), RowNumber(meta.last_row), snapshot);
    let dead = Rc::new(dead);
    if settled {
        cache::put(
            file,
            blob,
            part,
            Entry::Tombstones(CachedTombstones { dead: dead.clone(), count, since: snapshot.oldest().into() }),
        );
    }
    dead
}
