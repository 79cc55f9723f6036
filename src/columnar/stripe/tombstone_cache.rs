//! Backend-local cache of each stripe's tombstones.
//!
//! A committed tombstone is visible to every later snapshot, and writers increment a shared counter between creating a
//! tombstone and committing. A set that involved no in-progress transaction therefore stays valid until the counter
//! changes. Standbys have no counts and do not cache.

use super::cache::{self, Entry, Part};
use crate::columnar::store::Store;
use crate::columnar::store::key::{ROWS_PER_BLOCK, RowNumber};
use crate::columnar::store::tombstones::TombstoneSet;
use crate::pg::access::heap;
use crate::pg::access::relation::FileId;
use crate::pg::pg_sys::TransactionId;
use crate::pg::server::shmem::Area;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{compat, server};
use orochi_encoding::StripeMeta;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

const COUNTS: usize = 4096;
/// Row numbers that share a count, of some tables of the server also with others.
const ROWS_PER_COUNTER: u64 = 1024 * ROWS_PER_BLOCK;
/// Of a stripe with more neighbourhoods nothing is remembered.
const MAX_NEIGHBOURHOODS: u64 = 16;

/// How many rows of stripes have been marked as deleted.
pub static AREA: Area<TombstoneCounts> = Area::new(c"orochi mark counts");

/// How many tombstones have been made, in shared memory.
pub struct TombstoneCounts([AtomicU64; COUNTS]);

impl Default for TombstoneCounts {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl TombstoneCounts {
    fn of(&self, file: FileId, neighbourhood: u64) -> &AtomicU64 {
        &self.0[(file.scattered() + neighbourhood as usize) % COUNTS]
    }

    /// Of all rows of a stripe. It never grows less, and grows with each of its parts.
    fn sum(&self, file: FileId, meta: &StripeMeta) -> Option<u64> {
        let neighbourhoods = meta.first_row / ROWS_PER_COUNTER..=meta.last_row / ROWS_PER_COUNTER;
        let few = neighbourhoods.end() - neighbourhoods.start() < MAX_NEIGHBOURHOODS;
        few.then(|| neighbourhoods.map(|number| self.of(file, number).load(Ordering::Acquire)).sum())
    }
}

/// Counts a tombstone that has been made. Its transaction must not have committed yet.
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
    since: TransactionId,
}

impl CachedTombstones {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        size_of_val(self.dead.words())
    }
}

/// Numbers that the workers of one command are told, at most.
const MAX_TOLD: usize = 1 << 20;

/// What this session knows of a table's tombstones, for the workers of its command, which would have to read them again: of each stripe its blob, its
/// count, since when that holds, how many numbers its set has, and these.
pub fn tell(store: &Store) -> Vec<u64> {
    let mut words = Vec::new();
    for (blob, known) in cache::tombstones(store.relation().file()) {
        let len = 2 * known.dead.words().len();
        let fits = words.len() + len <= MAX_TOLD;
        // They may as well read what there is no memory for.
        if fits && words.try_reserve(len + 4).is_ok() {
            words.extend([u64::from(blob), known.count, u64::from(known.since.into_inner()), len as u64]);
            words.extend(known.dead.words().iter().flat_map(|(word, bits)| [*word, *bits]));
        }
    }
    words
}

/// Remembers what the leader of this worker's command knows.
pub fn learn(store: &Store, mut words: &[u64]) {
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
        snapshot.is_plain() && !heap::is_serializable() && !compat::snapshots_expire() && !server::in_recovery();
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
            Entry::Tombstones(CachedTombstones { dead: dead.clone(), count, since: snapshot.oldest() }),
        );
    }
    dead
}
