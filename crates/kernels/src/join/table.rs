//! The join hash table.
//!
//! Keys are machine words (see [`Key`]), and collisions are chained. A single key with a dense range indexes the
//! buckets directly, and a sparser one by its rank. Neither needs a comparison.

mod common;

pub use common::CommonTable;

use super::key_ranks::{KeyRanks, find_heads};
use super::{Cells, KeyFilter};
use crate::aggregate::{Equality, Key, OutOfMemory, mix};
use crate::batch::{Column, Kind, MAX_ROWS, append_selected, bounds};
use orochi_encoding::Selection;
use orochi_simd::{bits, kernel, prefetch_element};

/// No row.
pub const NONE: u32 = u32::MAX;
/// The row has a NULL among its keys and is in no chain.
const UNCHAINED: u32 = u32::MAX - 1;
/// Most rows of a table.
const MAX_TABLE: usize = UNCHAINED as usize;
/// The word of NULL in a null-safe key. No interned value has it.
const NULL_WORD: u64 = u64::MAX;
/// Words lie close together if there are no more of them between the least and the greatest than this for each row.
const MAX_SLOTS_PER_ROW: u64 = 8;
/// So many places cost nothing.
const MIN_SLOT_LIMIT: u64 = 4096;
/// The buckets of this many rows are prefetched before the rows are linked.
const LINK_BLOCK: usize = 64;

/// Where chains begin.
#[derive(Debug)]
enum Index {
    /// By the word of the only key, less the least one.
    Direct { low: u64, heads: Cells<u32> },
    /// By the rank of the only key.
    Ranked { ranks: KeyRanks, heads: Cells<u32> },
    /// By a hash of the words; the number of heads is a power of two.
    Hashed { heads: Cells<u32> },
}

/// Which [`Index`] suits the keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addressing {
    Direct { low: u64 },
    Ranked { bytes: usize },
    Hashed,
}

/// The rows of the build side: first all are added, then others look for them.
#[derive(Debug)]
pub struct Table {
    /// In so many leading keys NULL matches NULL. For each, another key must tell NULL from the integer with the same word.
    pub null_safe: usize,
    keys: Vec<Key>,
    /// Of each key the words of all rows.
    words: Vec<Cells<u64>>,
    /// The next row of the same chain.
    next: Cells<u32>,
    index: Index,
    /// The least and the greatest word of the only key.
    bounds: (i64, i64),
    /// No two rows have the same keys.
    unique: bool,
    /// The words of the batch at hand.
    scratch: Vec<[u64; MAX_ROWS]>,
}

impl Table {
    /// Without rows.
    pub fn new(keys: &[(Kind, Equality)]) -> Self {
        Self {
            keys: keys.iter().map(|(kind, equality)| Key::new(*kind, *equality)).collect(),
            words: keys.iter().map(|_| Cells::default()).collect(),
            next: Cells::default(),
            null_safe: 0,
            index: Index::Hashed { heads: vec![NONE].into() },
            bounds: (i64::MAX, i64::MIN),
            unique: true,
            scratch: vec![[0; MAX_ROWS]; keys.len()],
        }
    }

    /// How many rows there are.
    pub fn len(&self) -> usize {
        self.next.len()
    }

    /// Whether no two rows have the same keys.
    pub fn is_unique(&self) -> bool {
        self.unique
    }

    /// Bytes held, or that will be once the table is finished.
    pub fn memory(&self) -> usize {
        let index = match self.addressing() {
            (Addressing::Ranked { bytes }, buckets) => bytes + buckets * 4,
            (_, buckets) => buckets * 4,
        };
        let words: usize = self.words.iter().map(Cells::memory).sum();
        words + self.next.memory() + index + self.keys.iter().map(Key::memory).sum::<usize>()
    }

    /// The rows that a null key keeps from matching.
    pub fn unmatchable(&self, columns: &[&Column]) -> Selection {
        columns.iter().skip(self.null_safe).fold(Selection::none(), |null, column| null.or(&column.null_rows()))
    }

    /// Adds rows of a batch, in order.
    pub fn add(&mut self, columns: &[&Column], rows: &Selection) -> Result<(), OutOfMemory> {
        let count = rows.count();
        if self.next.len() + count > MAX_TABLE {
            return Err(OutOfMemory);
        }
        let null = self.unmatchable(columns);
        let plain = rows.and_not(&null);
        for (((key, column), words), out) in
            self.keys.iter_mut().zip(columns).zip(&mut self.words).zip(&mut self.scratch)
        {
            let nulls = column.null_rows().and(&plain);
            key.words(column, &plain.and_not(&nulls), out)?;
            nulls.iter().for_each(|row| out[row] = NULL_WORD);
            let words = words.own();
            words.try_reserve(count)?;
            append_selected(words, out, rows);
            if columns.len() == 1 {
                let (low, high) = if plain == *rows {
                    bounds(bytemuck::cast_slice(&words[words.len() - count..]))
                } else {
                    bounds(&Vec::from_iter(plain.iter().map(|row| out[row] as i64)))
                };
                self.bounds = (low.min(self.bounds.0), high.max(self.bounds.1));
            }
        }
        let next = self.next.own();
        next.try_reserve(count)?;
        if plain == *rows {
            next.resize(next.len() + count, NONE);
        } else {
            next.extend(rows.iter().map(|row| if null.contains(row) { UNCHAINED } else { NONE }));
        }
        Ok(())
    }

    /// Hashes of rows' keys, which do not depend on the rows of the table; which rows have no NULL among their keys. The hash of the others is 0.
    pub fn hashes(&mut self, columns: &[&Column], rows: &Selection, out: &mut [u64; MAX_ROWS]) -> Selection {
        let null = self.unmatchable(columns);
        let plain = rows.and_not(&null);
        out.fill(0);
        for (key, column) in self.keys.iter_mut().zip(columns) {
            key.add_hashes(column, &plain.and_not(&column.null_rows()), out);
        }
        plain
    }

    /// Chains the rows, after the last one was added. `pause` is called now and then.
    pub fn finish(&mut self, pause: impl Fn()) -> Result<(), OutOfMemory> {
        let (addressing, buckets) = self.addressing();
        let heads = heads(buckets)?;
        self.index = match addressing {
            Addressing::Direct { low } => Index::Direct { low, heads },
            Addressing::Ranked { .. } => Index::Ranked {
                ranks: KeyRanks::new(chained_keys(&self.words[0], self.next.iter().copied()), self.bounds)?,
                heads,
            },
            Addressing::Hashed => Index::Hashed { heads },
        };
        let keys: Vec<&[u64]> = self.words.iter().map(|words| &words[..]).collect();
        let next = self.next.own().as_mut_slice();
        self.unique = match (&mut self.index, keys.as_slice()) {
            (Index::Direct { low, heads }, &[key]) => {
                link(heads.own(), next, pause, |row| key[row].wrapping_sub(*low) as usize, |_, _| true)
            }
            (Index::Ranked { ranks, heads }, keys) => {
                link(heads.own(), next, pause, |row| ranks.rank(keys[0][row]) as usize, |_, _| true)
            }
            (Index::Direct { heads, .. } | Index::Hashed { heads }, keys) => {
                let mask = heads.len() - 1;
                let bucket = |row: usize| keys.iter().fold(0, |hash, key| mix(hash, key[row])) as usize & mask;
                link(heads.own(), next, pause, bucket, |a, b| keys.iter().all(|key| key[a] == key[b]))
            }
        };
        Ok(())
    }

    /// The values of a key that rows of the table have; `None` if they are no integers, or too many. After [`Self::finish`].
    pub fn key_filter(&self, key: usize, memory_limit: usize) -> Result<Option<KeyFilter>, OutOfMemory> {
        if !self.keys.get(key).is_some_and(Key::is_integer) {
            return Ok(None);
        }
        match &self.index {
            Index::Direct { heads, .. } => {
                KeyFilter::from_bitmap(heads.chunks(64).map(used_buckets), self.bounds).map(Some)
            }
            Index::Ranked { ranks, .. } => ranks.filter().map(Some),
            Index::Hashed { .. } => KeyFilter::new(
                chained_keys(&self.words[key], self.next.iter().copied()).map(|word| word as i64),
                self.len(),
                memory_limit,
            ),
        }
    }

    fn addressing(&self) -> (Addressing, usize) {
        addressing(self.keys.len(), self.bounds, self.len())
    }

    /// The first row with the keys of each row of a batch, [`NONE`] where there is none; the rows that have one.
    pub fn first(&mut self, columns: &[&Column], rows: &Selection, first: &mut [u32; MAX_ROWS]) -> Selection {
        first.fill(NONE);
        if self.keys.is_empty()
            && let Index::Hashed { heads } = &self.index
            && heads[0] != NONE
        {
            rows.iter().for_each(|row| first[row] = heads[0]);
            return *rows;
        }
        let mut candidates = rows.and_not(&self.unmatchable(columns));
        for ((key, column), out) in self.keys.iter_mut().zip(columns).zip(&mut self.scratch) {
            let nulls = column.null_rows().and(&candidates);
            candidates = key.known_words(column, &candidates.and_not(&nulls), out).or(&nulls);
            nulls.iter().for_each(|row| out[row] = NULL_WORD);
        }
        match (&self.index, self.scratch.as_slice()) {
            (Index::Direct { low, heads }, [words]) => {
                let heads = &heads[..];
                candidates.iter().for_each(|row| {
                    first[row] = heads.get(words[row].wrapping_sub(*low) as usize).copied().unwrap_or(NONE)
                });
            }
            (Index::Ranked { ranks, heads }, [words]) => find_heads(ranks, heads, words, &candidates, first),
            (Index::Hashed { heads }, [batch]) => self.search(heads, &[(&self.words[0], batch)], &candidates, first),
            (Index::Hashed { heads }, [a, b]) => {
                self.search(heads, &[(&self.words[0], a), (&self.words[1], b)], &candidates, first)
            }
            (Index::Hashed { heads }, batch) => {
                let keys: Vec<_> = self.words.iter().map(|words| &words[..]).zip(batch).collect();
                self.search(heads, &keys, &candidates, first);
            }
            _ => {}
        }
        candidates.keep(first, |row| *row != NONE);
        candidates
    }

    /// Follows the chains of all rows in lockstep, so that their cache misses overlap. Each key has its stored and its probed words.
    #[inline(always)]
    fn search(
        &self,
        heads: &[u32],
        keys: &[(&[u64], &[u64; MAX_ROWS])],
        rows: &Selection,
        first: &mut [u32; MAX_ROWS],
    ) {
        let (next, mut pending, mut count) = (&self.next[..], [0u16; MAX_ROWS], 0);
        for row in rows.iter() {
            first[row] =
                (keys.iter().fold(0, |hash, (_, batch)| mix(hash, batch[row])) as usize & (heads.len() - 1)) as u32;
            prefetch_element(heads, first[row] as usize);
        }
        for row in rows.iter() {
            first[row] = heads[first[row] as usize];
            pending[count % MAX_ROWS] = row as u16;
            count += usize::from(first[row] != NONE);
        }
        while count > 0 {
            for index in 0..std::mem::take(&mut count) {
                let row = usize::from(pending[index]) % MAX_ROWS;
                let candidate = first[row] as usize;
                let differs =
                    keys.iter().fold(false, |differs, (stored, batch)| differs | (stored[candidate] != batch[row]));
                first[row] = std::hint::select_unpredictable(differs, next[candidate], first[row]);
                pending[count % MAX_ROWS] = row as u16;
                count += usize::from(differs & (first[row] != NONE));
            }
        }
    }

    /// The next row with the same keys, of a row of the batch that [`Self::first`] was asked about last.
    #[inline]
    pub fn following(&self, row: usize, known: u32) -> u32 {
        if self.unique {
            return NONE;
        }
        let next = self.next.get(known as usize).copied().unwrap_or(NONE);
        match self.index {
            Index::Direct { .. } | Index::Ranked { .. } => next,
            Index::Hashed { .. } => self.equal_from(row, next),
        }
    }

    /// The first row of a chain, from one on, whose words are those of a row of the batch.
    #[inline]
    fn equal_from(&self, row: usize, mut known: u32) -> u32 {
        while known != NONE
            && self.words.iter().zip(&self.scratch).any(|(words, batch)| words[known as usize] != batch[row])
        {
            known = self.next[known as usize];
        }
        known
    }
}

/// The least word of the only key and how many lie between it and the greatest, if these are few for so many rows.
fn span((low, high): (i64, i64), rows: usize) -> Option<(u64, usize)> {
    if low > high {
        return Some((0, 0));
    }
    let places = high.abs_diff(low).checked_add(1)?;
    let most = (rows as u64).saturating_mul(MAX_SLOTS_PER_ROW).max(MIN_SLOT_LIMIT);
    (places <= most).then_some((low as u64, places as usize))
}

/// Also returns the number of buckets.
fn addressing(keys: usize, bounds: (i64, i64), rows: usize) -> (Addressing, usize) {
    match (keys, span(bounds, rows), KeyRanks::memory(bounds, rows)) {
        (0, ..) => (Addressing::Hashed, 1),
        (1, Some((low, buckets)), _) => (Addressing::Direct { low }, buckets),
        (1, _, Some(bytes)) => (Addressing::Ranked { bytes }, rows),
        _ => (Addressing::Hashed, (rows + rows / 2).clamp(1, 1 << 31).next_power_of_two()),
    }
}

/// The keys of the rows that have no null key.
fn chained_keys(keys: &[u64], next: impl Iterator<Item = u32> + Clone) -> impl Iterator<Item = u64> + Clone {
    keys.iter().zip(next).filter(|(_, next)| *next != UNCHAINED).map(|(key, _)| *key)
}

kernel! {
    /// A bit for each of up to 64 buckets, set if it has a row.
    fn used_buckets(heads: &[u32]) -> u64 {
        match heads.first_chunk() {
            Some(block) => bits(block, |head| *head != NONE),
            None => heads.iter().rev().fold(0, |used, head| used << 1 | u64::from(*head != NONE)),
        }
    }
}

fn heads(places: usize) -> Result<Cells<u32>, OutOfMemory> {
    let mut heads = Vec::new();
    heads.try_reserve_exact(places)?;
    heads.resize(places, NONE);
    Ok(heads.into())
}

/// Links rows into chains, backwards so that each chain is in row order. Returns whether all keys are unique.
fn link(
    heads: &mut [u32],
    next: &mut [u32],
    pause: impl Fn(),
    bucket: impl Fn(usize) -> usize,
    equal: impl Fn(usize, usize) -> bool,
) -> bool {
    let mut is_unique = true;
    let mut buckets = [0; LINK_BLOCK];
    for start in (0..next.len()).step_by(LINK_BLOCK).rev() {
        pause();
        let rows = start..next.len().min(start + LINK_BLOCK);
        for row in rows.clone() {
            buckets[row % LINK_BLOCK] = bucket(row);
            prefetch_element(heads, buckets[row % LINK_BLOCK]);
        }
        for row in rows.rev() {
            if next[row] == UNCHAINED {
                continue;
            }
            next[row] = std::mem::replace(&mut heads[buckets[row % LINK_BLOCK]], row as u32);
            let mut other = next[row];
            while is_unique && other != NONE {
                is_unique = !equal(row, other as usize);
                other = next[other as usize];
            }
        }
    }
    is_unique
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::batch::Values;

    fn words(values: &[i64], nulls: &[usize]) -> Column {
        let mut set = Selection::none();
        nulls.iter().for_each(|row| set.insert(*row));
        Column { values: Values::Words(values.to_vec().into()), nulls: set, same: false }
    }

    /// All matches of each row, found by the table.
    fn matches(table: &mut Table, columns: &[&Column], rows: usize) -> Vec<Vec<u32>> {
        let mut first = [NONE; MAX_ROWS];
        let found = table.first(columns, &Selection::first(rows), &mut first);
        let all = |row: usize| {
            let mut list = Vec::new();
            let mut known = if found.contains(row) { first[row] } else { NONE };
            while known != NONE {
                list.push(known);
                known = table.following(row, known);
            }
            list
        };
        (0..rows).map(all).collect()
    }

    fn check(spread: i64) {
        let mut table = Table::new(&[(Kind::Word(8), Equality::Whole)]);
        let build = words(&[5, 7, 5, 0, -3, 5].map(|value| value * spread), &[3]);
        table.add(&[&build], &Selection::first(6)).expect("memory");
        table.finish(|| ()).expect("memory");
        let probe = words(&[5, 6, 7, 0, -3].map(|value| value * spread), &[]);
        assert_eq!(matches(&mut table, &[&probe], 5), [vec![0, 2, 5], vec![], vec![1], vec![], vec![4]]);
        assert!(!table.is_unique());
        let nulls = words(&[5, 5], &[0]);
        assert!(matches(&mut table, &[&nulls], 1)[0].is_empty());
    }

    #[test]
    fn rows_are_found_by_their_words() {
        check(1);
        check(1 << 40);
    }

    #[test]
    fn several_keys_all_count() {
        let mut table = Table::new(&[(Kind::Word(8), Equality::Whole), (Kind::Float8, Equality::Float8)]);
        let floats = |values: &[f64]| words(&values.iter().map(|v| v.to_bits() as i64).collect::<Vec<_>>(), &[]);
        table.add(&[&words(&[1, 1, 2], &[]), &floats(&[0.0, f64::NAN, 1.0])], &Selection::first(3)).expect("memory");
        table.finish(|| ()).expect("memory");
        assert!(table.is_unique());
        let probe = [&words(&[1, 1, 2, 2, 1], &[]), &floats(&[-0.0, -f64::NAN, 0.0, 1.0, 2.0])];
        assert_eq!(matches(&mut table, &probe, 5), [vec![0], vec![1], vec![], vec![2], vec![]]);
    }

    #[test]
    fn a_table_without_rows_has_no_matches() {
        let mut table = Table::new(&[(Kind::Word(4), Equality::Whole)]);
        table.finish(|| ()).expect("memory");
        assert!(matches(&mut table, &[&words(&[1, 0], &[])], 2).concat().is_empty());
    }

    #[test]
    fn many_rows_are_all_found() {
        for spread in [1, 9, -127, 1 << 33] {
            let mut table = Table::new(&[(Kind::Word(8), Equality::Whole)]);
            for start in 0..100i64 {
                let values: Vec<i64> = (start * 1000..start * 1000 + 1000).map(|v| v * spread).collect();
                table.add(&[&words(&values, &[])], &Selection::first(1000)).expect("memory");
            }
            table.finish(|| ()).expect("memory");
            assert!(table.is_unique());
            let probe: Vec<i64> = (99_500..100_500).map(|v| v * spread).collect();
            let found = matches(&mut table, &[&words(&probe, &[])], 1000);
            assert!((0..1000).all(|n| found[n] == if n < 500 { vec![99_500 + n as u32] } else { vec![] }));
        }
    }
}
