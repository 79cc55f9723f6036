//! A filter over the build-side keys that lets probe-side scans skip rows without a match.

use crate::aggregate::{OutOfMemory, mix};
use crate::batch::{Column, Operand};
use orochi_encoding::Selection;
use orochi_simd::{kernel, masked};
use std::cell::RefCell;
use std::rc::Rc;

/// A set of words, or somewhat more than that.
#[derive(Debug)]
pub struct KeyFilter {
    bits: Vec<u64>,
    /// The word of the first bit, if each word between the least and the greatest has one of its own.
    low: Option<i64>,
    /// The least and the greatest.
    bounds: Option<(i64, i64)>,
    /// The sorted words; empty if there are more than [`MAX_LISTED`].
    listed: Vec<i64>,
}

/// The keys that a join has now. None until its build side has been read, and if that is not in memory as a whole.
pub type SharedKeys = Rc<RefCell<Option<KeyFilter>>>;

/// Words lie close enough together for a bit each if there are no more than so many between the least and the greatest for each row.
const MAX_BITS_PER_ROW: u64 = 64;
/// Sparser keys get an exact bitmap too, if it fits in the second-level cache or takes at most an eighth of the memory limit.
const CACHED_SPREAD: u64 = 1024;
const CACHED_BITS: u64 = 1 << 23;
/// Otherwise there are so many bits for each row, of which it sets three.
const HASHED_BITS: usize = 16;
/// Bits of a filter at most: one that does not fit the processor's caches costs more than it spares.
const MAX_BITS: u64 = 1 << 26;
/// So few keys leave gaps in which whole vectors can lie.
const MAX_LISTED: usize = 512;

impl KeyFilter {
    /// Of `rows` words; `None` if there are too many to be worth it.
    pub fn new(
        words: impl Iterator<Item = i64> + Clone,
        rows: usize,
        memory_limit: usize,
    ) -> Result<Option<Self>, OutOfMemory> {
        let (low, high) = words.clone().fold((i64::MAX, i64::MIN), |(low, high), word| (low.min(word), high.max(word)));
        if low > high {
            return Ok(Some(Self { bits: Vec::new(), low: Some(0), bounds: None, listed: Vec::new() }));
        }
        let span = high.abs_diff(low);
        let direct = span < (rows as u64).saturating_mul(MAX_BITS_PER_ROW).clamp(1 << 18, MAX_BITS)
            || span < (rows as u64 * CACHED_SPREAD).min((memory_limit as u64).clamp(CACHED_BITS, MAX_BITS));
        let len = if direct { span as usize / 64 + 1 } else { (rows * HASHED_BITS / 64).next_power_of_two() };
        if len as u64 * 64 > MAX_BITS {
            return Ok(None);
        }
        let mut bits = Vec::new();
        bits.try_reserve_exact(len)?;
        bits.resize(len, 0);
        let mut listed = if rows <= MAX_LISTED { words.clone().collect() } else { Vec::new() };
        listed.sort_unstable();
        let mut filter = Self { bits, low: direct.then_some(low), bounds: Some((low, high)), listed };
        words.for_each(|word| {
            let (place, mask) = filter.place(word);
            filter.bits[place] |= mask;
        });
        Ok(Some(filter))
    }

    /// From a bitmap that starts at the lower bound.
    pub fn from_bitmap(
        bitmap: impl ExactSizeIterator<Item = u64>,
        (low, high): (i64, i64),
    ) -> Result<Self, OutOfMemory> {
        let mut bits = Vec::new();
        bits.try_reserve_exact(bitmap.len())?;
        bits.extend(bitmap);
        Ok(Self { bits, low: Some(low), bounds: (low <= high).then_some((low, high)), listed: Vec::new() })
    }

    /// Where the bits of a word are, and which.
    ///
    /// F. Putze, P. Sanders, J. Singler: Cache-, Hash- and Space-Efficient Bloom Filters. WEA 2007 (all bits of a key in one block).
    #[inline(always)]
    fn place(&self, word: i64) -> (usize, u64) {
        match self.low {
            Some(low) => {
                let place = word.wrapping_sub(low) as u64;
                ((place / 64) as usize, 1 << (place % 64))
            }
            None => bloom_bits(word, self.bits.len()),
        }
    }

    /// Whether a word may be among them.
    #[inline(always)]
    fn may_have(&self, word: i64) -> bool {
        let (place, mask) = self.place(word);
        self.bits.get(place).is_some_and(|bits| bits & mask == mask)
    }

    /// Takes out the rows whose word is certainly not among them, and those that are NULL. Other kinds of columns are left as they are.
    pub fn narrow(&self, column: &Column, rows: &mut Selection) {
        let Some(words) = column.words() else { return };
        *rows = rows.and_not(&column.null_rows());
        match words {
            Operand::Same(word) if self.may_have(word) => {}
            Operand::Same(_) => *rows = Selection::none(),
            Operand::Each(words) => match self.low {
                Some(low) => *rows = in_bitmap(&self.bits, low, words, rows),
                None => {
                    let (low, high) = self.bounds.unwrap_or((0, -1));
                    rows.keep(words, |word| (low <= *word) & (*word <= high));
                    *rows = in_bloom_filter(&self.bits, words, rows);
                }
            },
        }
    }

    /// Ascending inclusive ranges that cover all words.
    pub fn ranges(&self) -> impl Iterator<Item = (i64, i64)> {
        let runs = self.listed.chunk_by(|a, b| a.abs_diff(*b) <= 1).map(|run| (run[0], run[run.len() - 1]));
        runs.chain(self.bounds.filter(|_| self.listed.is_empty()))
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        (self.bits.capacity() + self.listed.capacity()) * 8
    }
}

/// The block and the bits of a key in a Bloom filter, whose number of blocks is a power of two.
#[inline(always)]
fn bloom_bits(word: i64, blocks: usize) -> (usize, u64) {
    let hash = mix(0, word as u64);
    ((hash >> 18) as usize & (blocks - 1), 1 << (hash % 64) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63))
}

fn in_bitmap(bitmap: &[u64], low: i64, words: &[i64], rows: &Selection) -> Selection {
    let (blocks, _) = words.as_chunks();
    let in_blocks = Selection::first(blocks.len() * 64);
    let mut mask = *rows.and(&in_blocks).words();
    masked::keep_in_bitmap(bitmap, low, blocks, &mut mask);
    let is_set = |word: &i64| masked::is_in_bitmap(bitmap, low, *word);
    let rest = rows.and_not(&in_blocks).filter(|row| words.get(row).is_some_and(is_set));
    Selection::from_words(mask).or(&rest)
}

kernel! {
    fn in_bloom_filter(blocks: &[u64], words: &[i64], rows: &Selection) -> Selection {
        rows.filter(|row| {
            let (block, mask) = bloom_bits(words[row], blocks.len());
            blocks[block] & mask == mask
        })
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::batch::Values;

    fn passing(keys: &[i64], probed: Vec<i64>, null: usize) -> Vec<i64> {
        let filter = KeyFilter::new(keys.iter().copied(), keys.len(), 0).expect("memory").expect("a filter");
        let mut nulls = Selection::none();
        nulls.insert(null);
        let mut rows = Selection::first(probed.len());
        let column = Column { values: Values::Words(probed.clone().into()), nulls, same: false };
        filter.narrow(&column, &mut rows);
        rows.iter().map(|row| probed[row]).collect()
    }

    #[test]
    fn words_close_together_are_told_exactly() {
        assert_eq!(passing(&[-5, 7, 300], vec![-5, -4, 7, 7, 299, 300, 301, i64::MIN, i64::MAX], 3), [-5, 7, 300]);
        assert!(passing(&[], vec![0, 1], 0).is_empty());
    }

    #[test]
    fn of_others_none_is_missed_and_most_are_kept_out() {
        let keys: Vec<i64> = (0..5000).map(|n| n * 1_000_000_007).collect();
        for chunk in keys.chunks(1000) {
            assert_eq!(passing(&keys, chunk.to_vec(), 1023), chunk);
        }
        let others: Vec<i64> = (0..1000).map(|n| n * 1_000_000_007 + 1).collect();
        assert!(passing(&keys, others, 1023).len() < 60);
    }

    #[test]
    fn one_value_for_all_rows() {
        let filter = KeyFilter::new([4].into_iter(), 1, 0).expect("memory").expect("a filter");
        for (word, left) in [(4, 10), (5, 0)] {
            let mut rows = Selection::first(10);
            let column = Column { values: Values::Words(vec![word].into()), nulls: Selection::none(), same: true };
            filter.narrow(&column, &mut rows);
            assert_eq!(rows.count(), left);
        }
    }
}
