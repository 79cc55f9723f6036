//! The set of selected rows in a vector.

use crate::summaries::zone::Zone;
use crate::types::MAX_VECTOR_ROWS;
use orochi_simd::{bits, kernel};

const WORDS: usize = MAX_VECTOR_ROWS / 64;

/// What a value must be for its row to matter. Bounds are keys as [`order_keys`] makes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Test {
    /// No value will do.
    Never,
    /// Between both, included.
    Between(u64, u64),
    /// Within one of these, which are sorted by both bounds.
    OneOf(Vec<Zone>),
    /// NULL.
    Null,
    /// Anything but NULL.
    NotNull,
}

impl Test {
    /// False if no value passes of which no more is known than the bounds and how many are NULL.
    pub fn can_pass(&self, zone: Option<Zone>, rows: u32, nulls: u32) -> bool {
        match self {
            Self::Never => false,
            Self::Null => nulls > 0,
            Self::NotNull => nulls < rows,
            // An ordered column without a zone has only NULLs.
            _ => zone.is_some_and(|zone| self.meets(zone)),
        }
    }

    /// Whether the test looks at keys.
    pub fn needs_order(&self) -> bool {
        matches!(self, Self::Between(..) | Self::OneOf(_))
    }

    /// Whether some value within the zone can pass; true for tests that do not look at keys.
    #[inline]
    pub(crate) fn meets(&self, zone: Zone) -> bool {
        match self {
            Self::Between(low, high) => zone.overlaps(*low, *high),
            Self::OneOf(zones) => {
                let first = zones.partition_point(|known| known.max < zone.min);
                zones.get(first).is_some_and(|known| known.min <= zone.max)
            }
            _ => true,
        }
    }
}

/// A set of rows of one vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Selection {
    words: [u64; WORDS],
}

impl Selection {
    /// The first `rows` rows.
    #[inline]
    pub fn first(rows: usize) -> Self {
        const STEP: [[u64; WORDS]; 2] = [[u64::MAX; WORDS], [0; WORDS]];
        let mut words = STEP[0];
        if rows < WORDS * 64 {
            words.copy_from_slice(&STEP.as_flattened()[WORDS - rows / 64..][..WORDS]);
            words[rows / 64] = (1 << (rows % 64)) - 1;
        }
        Selection { words }
    }

    /// No rows.
    pub const fn none() -> Self {
        Selection { words: [0; WORDS] }
    }

    /// The rows whose bits are set, the first in the lowest bit of the first word.
    pub fn from_words(words: [u64; WORDS]) -> Self {
        Selection { words }
    }

    /// The rows whose bits are set in bytes, the first in the lowest bit of the first one.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let mut set = Self::none();
        let len = bytes.len().min(WORDS * 8);
        bytemuck::bytes_of_mut(&mut set.words)[..len].copy_from_slice(&bytes[..len]);
        set.words = set.words.map(u64::from_le);
        set
    }

    /// The rows as bits, the first in the lowest bit of the first word.
    #[inline]
    pub fn words(&self) -> &[u64; WORDS] {
        &self.words
    }

    /// The rows that are in both.
    #[inline(always)]
    pub fn and(&self, other: &Self) -> Self {
        self.combine(other, |word, other| word & other)
    }

    /// The rows that are in this one only.
    #[inline(always)]
    pub fn and_not(&self, other: &Self) -> Self {
        self.combine(other, |word, other| word & !other)
    }

    /// The rows that are in either.
    #[inline(always)]
    pub fn or(&self, other: &Self) -> Self {
        self.combine(other, |word, other| word | other)
    }

    #[inline(always)]
    fn combine(&self, other: &Self, operator: impl Fn(u64, u64) -> u64) -> Self {
        let mut words = self.words;
        for (word, other) in words.iter_mut().zip(&other.words) {
            *word = operator(*word, *other);
        }
        Self { words }
    }

    /// Whether there are no rows.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.words.iter().fold(0, |all, word| all | word) == 0
    }

    /// Whether all rows of a full vector are selected.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.words.iter().fold(u64::MAX, |all, word| all & word) == u64::MAX
    }

    /// Puts a row in.
    #[inline]
    pub fn insert(&mut self, row: usize) {
        if let Some(word) = self.words.get_mut(row / 64) {
            *word |= 1 << (row % 64);
        }
    }

    /// Takes a row out.
    #[inline]
    pub fn remove(&mut self, row: usize) {
        if let Some(word) = self.words.get_mut(row / 64) {
            *word &= !(1 << (row % 64));
        }
    }

    /// Whether a row is in the set.
    #[inline]
    pub fn contains(&self, row: usize) -> bool {
        self.words.get(row / 64).is_some_and(|word| word >> (row % 64) & 1 == 1)
    }

    /// How many rows there are.
    #[inline]
    pub fn count(&self) -> usize {
        if self.is_full() { MAX_VECTOR_ROWS } else { count_bits(&self.words) }
    }

    /// The first row at or behind `row`.
    #[inline]
    pub fn at_or_after(&self, row: usize) -> Option<usize> {
        let mut index = row / 64;
        let mut word = self.words.get(index)? & (u64::MAX << (row % 64));
        while word == 0 {
            index += 1;
            word = *self.words.get(index)?;
        }
        Some(index * 64 + word.trailing_zeros() as usize)
    }

    /// The last row before `row`.
    #[inline]
    pub fn before(&self, row: usize) -> Option<usize> {
        let last = row.checked_sub(1)?.min(MAX_VECTOR_ROWS - 1);
        let mut index = last / 64;
        let mut word = self.words.get(index)? & (u64::MAX >> (63 - last % 64));
        while word == 0 {
            index = index.checked_sub(1)?;
            word = *self.words.get(index)?;
        }
        Some(index * 64 + 63 - word.leading_zeros() as usize)
    }

    /// All rows in order. `for_each` and `fold` are faster than a `for` loop if most rows are selected.
    #[inline(always)]
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        Rows { words: self.words.iter(), end: 0, word: 0 }
    }

    /// The selected rows that pass a test, which is called in row order. Does not branch on its result.
    #[inline(always)]
    pub fn filter(&self, mut passes: impl FnMut(usize) -> bool) -> Self {
        let mut words = self.words;
        for (index, word) in words.iter_mut().enumerate() {
            let mut rest = std::mem::take(word);
            if rest == u64::MAX {
                *word = (0..64).fold(0u64, |kept, bit| kept * 2 + u64::from(passes(index * 64 + bit))).reverse_bits();
                continue;
            }
            while rest != 0 {
                let bit = rest.trailing_zeros() as usize;
                *word |= u64::from(passes(index * 64 + bit)) << bit;
                rest &= rest - 1;
            }
        }
        Self { words }
    }

    /// The selected rows whose dictionary code is among `entries`.
    pub fn with_codes(&self, codes: &[u16], entries: &Self) -> Self {
        let mut rows = *self;
        match entries.before(MAX_VECTOR_ROWS) {
            None => return Self::none(),
            Some(only) if entries.at_or_after(0) == Some(only) => rows.keep(codes, |code| *code == only as u16),
            Some(last) if entries.count() == last => {
                // All entries up to the last but one, as after `<>`.
                let absent = Self::first(last).and_not(entries).at_or_after(0).unwrap_or(0) as u16;
                rows.keep(codes, |code| (*code <= last as u16) & (*code != absent));
            }
            Some(0..64) => {
                let word = entries.words[0];
                rows.keep(codes, |code| (*code < 64) & (word >> (code & 63) & 1 == 1));
            }
            Some(_) => return self.filter(|row| codes.get(row).is_some_and(|code| entries.contains((*code).into()))),
        }
        rows
    }

    /// Keeps the rows whose values pass, of a vector that has these. All of them are looked at, which costs less than asking which ones are still of interest.
    pub fn keep<T>(&mut self, values: &[T], passes: impl Fn(&T) -> bool) {
        keep(&mut self.words, values, passes);
    }

    /// Keeps the rows for which `keep` is true.
    pub(crate) fn retain(&mut self, keep: impl Fn(usize) -> bool) {
        *self = self.filter(keep);
    }
}

kernel! {
    fn keep<T: Sized, F: Fn(&T) -> bool>(words: &mut [u64], values: &[T], passes: F) {
        let (whole, rest) = values.as_chunks::<64>();
        for (index, word) in words.iter_mut().enumerate() {
            *word &= match whole.get(index) {
                Some(values) => bits(values, &passes),
                None if index == whole.len() => {
                    rest.iter().enumerate().fold(0, |word, (bit, value)| word | u64::from(passes(value)) << bit)
                }
                None => 0,
            };
        }
    }
}

kernel! {
    fn count_bits(words: &[u64; WORDS]) -> usize {
        words.iter().map(|word| word.count_ones() as usize).sum()
    }
}

/// Iterates over a selection. Row numbers are masked so that the compiler drops the bounds checks of batch-sized arrays.
struct Rows<'a> {
    words: std::slice::Iter<'a, u64>,
    /// The first row after the current word.
    end: usize,
    word: u64,
}

impl Rows<'_> {
    #[inline(always)]
    fn pop(&mut self) -> usize {
        let bit = self.word.trailing_zeros() as usize;
        self.word &= self.word - 1;
        (self.end - 64 + bit) % MAX_VECTOR_ROWS
    }
}

impl Iterator for Rows<'_> {
    type Item = usize;

    #[inline(always)]
    fn next(&mut self) -> Option<usize> {
        while self.word == 0 {
            self.word = *self.words.next()?;
            self.end += 64;
        }
        Some(self.pop())
    }

    #[inline(always)]
    fn fold<T, F: FnMut(T, usize) -> T>(mut self, mut result: T, mut step: F) -> T {
        loop {
            if self.word == u64::MAX {
                let start = (self.end / 64 - 1) % WORDS * 64;
                for bit in 0..64 {
                    result = step(result, start + bit);
                }
            } else {
                while self.word != 0 {
                    result = step(result, self.pop());
                }
            }
            let Some(word) = self.words.next() else { return result };
            (self.word, self.end) = (*word, self.end + 64);
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn rows_are_found_in_both_directions() {
        let mut rows = Selection::first(130);
        assert_eq!((rows.count(), rows.before(5000), rows.at_or_after(130)), (130, Some(129), None));
        for row in 0..130 {
            if row % 63 != 2 {
                rows.remove(row);
            }
        }
        assert_eq!(rows.iter().collect::<Vec<_>>(), [2, 65, 128]);
        assert_eq!(
            (rows.before(128), rows.before(65), rows.before(2), rows.before(0)),
            (Some(65), Some(2), None, None)
        );
        assert!(rows.contains(65) && !rows.contains(66) && !rows.contains(5000));
        assert_eq!(Selection::first(1024).count(), 1024);
        assert_eq!(Selection::first(0).at_or_after(0), None);
    }

    fn can_pass(test: &Test, min: u64, max: u64) -> bool {
        test.can_pass(Some(Zone { min, max }), 10, 1)
    }

    #[test]
    fn bounds_are_included() {
        assert!(can_pass(&Test::Between(5, 7), 7, 9));
        assert!(can_pass(&Test::Between(5, 7), 0, 5));
        assert!(!can_pass(&Test::Between(5, 7), 8, 9));
        assert!(!can_pass(&Test::Between(5, 7), 0, 4));
        assert!(can_pass(&Test::Between(0, u64::MAX), 3, 3));
    }

    #[test]
    fn a_list_passes_where_a_member_lies_in_the_zone() {
        let list = Test::OneOf(vec![Zone { min: 2, max: 2 }, Zone { min: 50, max: 50 }]);
        assert!(can_pass(&list, 50, 60) && can_pass(&list, 0, 2));
        assert!(!can_pass(&list, 3, 49) && !can_pass(&list, 51, 90));
        assert!(!can_pass(&Test::OneOf(Vec::new()), 0, u64::MAX));
        let wide = Test::OneOf(vec![Zone { min: 2, max: 6 }, Zone { min: 4, max: 8 }]);
        assert!(can_pass(&wide, 8, 9) && can_pass(&wide, 0, 2) && !can_pass(&wide, 9, 9));
    }

    #[test]
    fn nulls_pass_no_comparison() {
        assert!(!Test::Between(0, u64::MAX).can_pass(None, 4, 4) && !Test::NotNull.can_pass(None, 4, 4));
        assert!(Test::Null.can_pass(None, 4, 4) && !Test::Null.can_pass(None, 4, 0));
        assert!(!can_pass(&Test::Never, 0, u64::MAX));
    }
}
