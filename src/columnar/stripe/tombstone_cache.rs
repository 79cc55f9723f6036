//! Finds the tombstones of a stripe, and visits as few of their tuples as possible.
//!
//! A scan reads the keys in the storage index. It skips a tombstone whose row is not live in the stripe, such as a folded one,
//! and one that the session has seen committed before. Row numbers are never reused, so such a row stays deleted.
//! That needs no shared state, and works the same on a standby.

use super::OpenStripe;
use super::cache::{self, Entry, Part};
use super::live_rows::LiveRows;
use crate::columnar::store::Store;
use crate::columnar::store::key::{Item, KeyRange, RowNumber, ranges};
use crate::columnar::store::metapage;
use crate::columnar::store::tombstones::{self, TombstoneSet, Word};
use crate::pg::access::page;
use crate::pg::access::tid::Tid;
use crate::pg::compat;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::snapshot_stamp::SnapshotStamp;
use std::ops::RangeInclusive;
use std::rc::Rc;

/// Rows of a stripe with a single tombstone of another transaction, all visible to one snapshot.
pub struct CachedTombstones {
    dead: Rc<TombstoneSet>,
    seen_by: SnapshotStamp,
}

impl CachedTombstones {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        size_of_val(self.dead.words()) + self.seen_by.memory()
    }
}

/// Maximum number of words passed to parallel workers.
const MAX_SERIALIZED: usize = 1 << 20;

/// Serializes a table's cached tombstones, so that parallel workers with this snapshot need not visit them. Each stripe has
/// its blob id, length and words.
pub fn serialize(store: &Store, snapshot: Snap) -> Vec<u64> {
    let mut words = Vec::new();
    for (blob, known) in cache::tombstones(store.relation().file()) {
        let len = 2 * known.dead.words().len();
        let is_usable = snapshot.is_plain() && known.seen_by.is_included_in(snapshot);
        // Workers read whatever is omitted.
        if is_usable && words.len() + len <= MAX_SERIALIZED && words.try_reserve(len + 2).is_ok() {
            words.extend([u64::from(blob), len as u64]);
            words.extend(known.dead.words().iter().flat_map(|(word, bits)| [*word, *bits]));
        }
    }
    words
}

/// Caches what the leader has serialized.
pub fn restore(store: &Store, snapshot: Snap, mut words: &[u64]) {
    while let [blob, len, rest @ ..] = words
        && let Some((rows, rest)) = rest.split_at_checked(*len as usize)
    {
        let mut dead = Vec::new();
        if dead.try_reserve_exact(rows.len() / 2).is_ok() {
            dead.extend(rows.as_chunks().0.iter().map(|[word, bits]| (*word, *bits)));
            remember(store, *blob as u32, Rc::new(dead.into()), snapshot);
        }
        words = rest;
    }
}

fn remember(store: &Store, blob: u32, dead: Rc<TombstoneSet>, snapshot: Snap) {
    let known = CachedTombstones { dead, seen_by: SnapshotStamp::of(snapshot) };
    cache::put(store.relation().file(), blob, Part::Tombstones, Entry::Tombstones(Rc::new(known)));
}

/// The cached rows that are also deleted for this snapshot.
fn recall(stripe: &OpenStripe, snapshot: Snap) -> Option<Rc<TombstoneSet>> {
    match cache::get(stripe.file, stripe.meta.blob.id, Part::Tombstones)? {
        Entry::Tombstones(known) if known.seen_by.is_included_in(snapshot) => Some(known.dead.clone()),
        _ => None,
    }
}

/// A set with those live rows of the stripe whose tombstones the snapshot sees. It may also have other deleted rows.
pub fn of_stripe(store: &Store, stripe: &OpenStripe, snapshot: Snap) -> Result<Rc<TombstoneSet>, OrochiError> {
    of_rows(store, stripe, Some(stripe.meta.first_row..=stripe.meta.last_row), snapshot)
}

/// Like [`of_stripe`], but it may lack the rows of other vectors, so that a selective scan does not pay for changes elsewhere.
pub fn of_vectors(
    store: &Store,
    stripe: &OpenStripe,
    vectors: &[u32],
    snapshot: Snap,
) -> Result<Rc<TombstoneSet>, OrochiError> {
    if vectors.len() == stripe.footer().vector_count() {
        return of_stripe(store, stripe, snapshot);
    }
    let mut first = u64::MAX;
    let mut last = 0;
    for vector in vectors {
        let bounds = stripe.row_bounds(store, *vector)?;
        first = first.min(*bounds.start());
        last = last.max(*bounds.end());
    }
    let rows = if vectors.is_empty() { None } else { Some(first..=last) };
    of_rows(store, stripe, rows, snapshot)
}

/// Reads the tombstones of at least `rows`. The cache keeps what it has for the stripe's other rows.
fn of_rows(
    store: &Store,
    stripe: &OpenStripe,
    rows: Option<RangeInclusive<u64>>,
    snapshot: Snap,
) -> Result<Rc<TombstoneSet>, OrochiError> {
    if store.is_index() {
        return Ok(Rc::default());
    }
    // A serializable transaction must also visit the tombstones that it does not see.
    let Some(mut pages) = page::Reader::new(store.relation(), snapshot).filter(|_| !compat::snapshots_expire()) else {
        return Ok(Rc::new(TombstoneSet::of_stripe(store, &stripe.meta, snapshot)));
    };
    let Some(rows) = rows else { return Ok(Rc::default()) };
    // Whole words, so that each cached word is either replaced or kept.
    let first = RowNumber((rows.start() & !63).max(stripe.meta.first_row));
    let last = RowNumber((rows.end() | 63).min(stripe.meta.last_row));
    let [single, bulk] = ranges::tombstones(first, last);
    let known = recall(stripe, snapshot).unwrap_or_default();
    let mut keys = Keys::default();
    keys.read(store, single, known.around(first.0..=last.0))?;
    if metapage::stable_fields(store.table()).has_bulk_tombstones {
        keys.read(store, bulk, &[])?;
    }
    let tids = keys.tids_to_visit(store, stripe)?;

    let mut committed = keys.known;
    // Bulk tombstones are always visited, because their keys name only one row.
    let mut uncached = Vec::new();
    store.visit_tids(&KeyRange { from: single.from, to: bulk.to }, &tids, &mut pages, |seen| {
        let is_final = matches!(seen.item, Item::Tombstone(_)) && !seen.tuple.xmin().is_current();
        let words = if is_final { &mut committed } else { &mut uncached };
        tombstones::each_word(store, &seen, first, last, |word| words.push(word));
        true
    });

    let mut dead = known;
    if committed != dead.around(first.0..=last.0) {
        dead = Rc::new(dead.with_replaced(first.0..=last.0, &committed));
        remember(store, stripe.meta.blob.id, dead.clone(), snapshot);
    }
    if uncached.is_empty() {
        return Ok(dead);
    }
    uncached.extend_from_slice(dead.words());
    Ok(Rc::new(uncached.into()))
}

/// The entries of tombstones in the storage index.
#[derive(Default)]
struct Keys {
    /// The cached rows that still have entries.
    known: Vec<Word>,
    /// Other single tombstones, by ascending row.
    unknown: Vec<(RowNumber, Tid)>,
    bulk: Vec<Tid>,
}

impl Keys {
    fn read(&mut self, store: &Store, range: KeyRange, mut cached: &[Word]) -> Result<(), OrochiError> {
        store.for_each_entry(range, |item, tid| {
            let Item::Tombstone(row) = item else { return self.bulk.push(tid) };
            let (number, bit) = tombstones::word_of(row);
            while cached.first().is_some_and(|word| word.0 < number) {
                cached = &cached[1..];
            }
            if !cached.first().is_some_and(|word| word.0 == number && word.1 & bit != 0) {
                return self.unknown.push((row, tid));
            }
            match self.known.last_mut() {
                Some(word) if word.0 == number => word.1 |= bit,
                _ => self.known.push((number, bit)),
            }
        })
    }

    /// In the order of their pages.
    fn tids_to_visit(&mut self, store: &Store, stripe: &OpenStripe) -> Result<Vec<Tid>, OrochiError> {
        let mut tids = std::mem::take(&mut self.bulk);
        let mut live_rows = LiveRows::for_tests(store, stripe, self.unknown.len());
        for (row, tid) in &self.unknown {
            if live_rows.as_mut().map_or(Ok(true), |live_rows| live_rows.contains(*row))? {
                tids.push(*tid);
            }
        }
        tids.sort_unstable_by_key(|tid| tid.block());
        Ok(tids)
    }
}
