//! Tombstones on stripe rows that a snapshot sees, for a range of row numbers.

use super::bulk_tombstone::{SpanRows, rows_of_word};
use super::key::{Item, RowNumber, Span, ranges};
use super::relation::VisibleTuple;
use super::{Store, Stored};
use crate::pg::error::OrochiError;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{Selection, StripeMeta};
use std::ops::RangeInclusive;

/// A bitmap of 64 consecutive rows: the first row number divided by 64, and the bits.
pub type Word = (u64, u64);

/// A set of rows with tombstones.
#[derive(Default)]
pub struct TombstoneSet(Vec<Word>);

/// The words may be in any order.
impl From<Vec<Word>> for TombstoneSet {
    fn from(mut words: Vec<Word>) -> Self {
        words.sort_by_key(|(word, _)| *word);
        words.dedup_by(|later, kept| {
            kept.1 |= if later.0 == kept.0 { later.1 } else { 0 };
            later.0 == kept.0
        });
        Self(words)
    }
}

/// The rows of a bulk tombstone, whose key has `first`.
pub fn bulk_rows(store: &Store, first: RowNumber, payload: &[u8]) -> SpanRows {
    SpanRows::parse(Span::of(first), payload).unwrap_or_else(|| {
        let what = format!("the tombstone of row ({},{}) is incomplete", first.block(), first.offset());
        OrochiError::Corrupted { relation: store.table().name(), what }.raise()
    })
}

/// Whether a tuple is a tombstone of the row, regardless of visibility.
pub fn is_on(store: &Store, stored: &Stored, row: RowNumber) -> bool {
    match stored.item {
        Item::Tombstone(on) => on == row,
        Item::BulkTombstone(first) if Span::of(first) == Span::of(row) => {
            stored.pinned.locked(|payload| bulk_rows(store, first, payload)).contains(row)
        }
        _ => false,
    }
}

/// Passes `take` each visible tombstone's words within the rows `first..=last`.
pub fn each(
    store: &Store,
    first: RowNumber,
    last: RowNumber,
    snapshot: Snap,
    mut take: impl FnMut(&VisibleTuple<'_>, Word),
) {
    for range in ranges::tombstones(first, last) {
        store.for_each_visible(range, snapshot, |seen| each_word(store, &seen, first, last, |word| take(&seen, word)));
    }
}

/// Passes `take` the words of a tombstone from the key ranges of the rows `first..=last`, without other rows.
#[inline]
pub fn each_word(
    store: &Store,
    seen: &VisibleTuple<'_>,
    first: RowNumber,
    last: RowNumber,
    mut take: impl FnMut(Word),
) {
    match seen.item {
        Item::Tombstone(row) => take(word_of(row)),
        Item::BulkTombstone(row) => {
            let words = bulk_rows(store, row, seen.tuple.payload()).words();
            words.filter_map(|word| clipped(word, first.0, last.0)).for_each(take);
        }
        _ => {}
    }
}

/// The word with only this row.
#[inline]
pub fn word_of(row: RowNumber) -> Word {
    (row.0 / 64, 1 << (row.0 % 64))
}

/// Restricts a word to the rows `first..=last`; `None` if none remain.
fn clipped((word, mut bits): Word, first: u64, last: u64) -> Option<Word> {
    if word == first / 64 {
        bits &= u64::MAX << (first % 64);
    }
    if word == last / 64 {
        bits &= u64::MAX >> (63 - last % 64);
    }
    (bits != 0 && (first / 64..=last / 64).contains(&word)).then_some((word, bits))
}

impl TombstoneSet {
    /// Reads the tombstones of the rows `first..=last`.
    pub fn load(store: &Store, first: RowNumber, last: RowNumber, snapshot: Snap) -> Self {
        let mut words = Vec::new();
        each(store, first, last, snapshot, |_, word| words.push(word));
        words.into()
    }

    /// Reads the tombstones of a stripe's interval.
    pub fn of_stripe(store: &Store, meta: &StripeMeta, snapshot: Snap) -> Self {
        Self::load(store, RowNumber(meta.first_row), RowNumber(meta.last_row), snapshot)
    }

    /// The rows in `first..=last` that were deleted before a horizon, and the number deleted later.
    pub fn passed(store: &Store, first: RowNumber, last: RowNumber, horizon: Horizon) -> (Self, u64) {
        let (mut words, mut others) = (Vec::new(), 0);
        each(store, first, last, Snap::latest(), |seen, word| match horizon.passed(seen.tuple.xmin()) {
            true => words.push(word),
            false => others += u64::from(word.1.count_ones()),
        });
        (words.into(), others)
    }

    /// In ascending order.
    pub fn words(&self) -> &[Word] {
        &self.0
    }

    /// The rows, ascending.
    pub fn rows(&self) -> impl Iterator<Item = RowNumber> {
        self.0.iter().copied().flat_map(rows_of_word)
    }

    /// True if no row is marked.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The words that overlap a range of rows.
    pub fn around(&self, rows: RangeInclusive<u64>) -> &[Word] {
        let start = self.0.partition_point(|(word, _)| *word < rows.start() / 64);
        let end = self.0.partition_point(|(word, _)| *word <= rows.end() / 64);
        self.0.get(start..end).unwrap_or_default()
    }

    /// A copy with `words`, in any order, instead of those that overlap a range of rows.
    pub fn with_replaced(&self, rows: RangeInclusive<u64>, words: &[Word]) -> Self {
        let start = self.0.partition_point(|(word, _)| *word < rows.start() / 64);
        let end = self.0.partition_point(|(word, _)| *word <= rows.end() / 64);
        [&self.0[..start], words, &self.0[end..]].concat().into()
    }

    /// True if the row is marked.
    #[inline]
    pub fn contains(&self, row: RowNumber) -> bool {
        has(&self.0, row.0)
    }
}

/// Whether sorted words contain a row.
#[inline]
pub fn has(words: &[Word], row: u64) -> bool {
    words.binary_search_by_key(&(row / 64), |(word, _)| *word).is_ok_and(|at| words[at].1 >> (row % 64) & 1 == 1)
}

/// Converts words to a selection of a vector whose rows are numbered from `first`.
pub fn selection(words: &[Word], first: u64) -> Selection {
    let mut selected = *Selection::none().words();
    for (word, bits) in words {
        let shifted = (u128::from(*bits) << 64) >> (first % 64);
        let place = word.wrapping_sub(first / 64) as usize;
        for (place, bits) in [(place, (shifted >> 64) as u64), (place.wrapping_sub(1), shifted as u64)] {
            selected.get_mut(place).into_iter().for_each(|word| *word |= bits);
        }
    }
    Selection::from_words(selected)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn rows_are_found_in_words() {
        let rows: Vec<u64> = (0..4000).filter(|row| row % 7 == 0 || (1900..2100).contains(row)).collect();
        let set = TombstoneSet::from(rows.iter().rev().map(|row| (row / 64, 1 << (row % 64))).collect::<Vec<_>>());
        assert_eq!(set.rows().map(|row| row.0).collect::<Vec<_>>(), rows);
        for first in [0, 1, 63, 64, 1000, 1999, 3500] {
            let last = first + 1023;
            let within = || rows.iter().copied().filter(|row| (first..=last).contains(row));
            let selected = selection(set.around(first..=last), first);
            assert!(selected.iter().map(|index| first + index as u64).eq(within()), "{first}");
            let words = set.words().iter().filter_map(|word| clipped(*word, first, last));
            assert!(words.flat_map(rows_of_word).map(|row| row.0).eq(within()), "{first}");
        }
        assert!((0..5000).all(|row| set.contains(RowNumber(row)) == rows.contains(&row)));
    }

    #[test]
    fn replacing_keeps_the_other_words() {
        let set = TombstoneSet::from(vec![(0, 1), (1, 2), (2, 4), (4, 8)]);
        assert_eq!(set.with_replaced(64..=255, &[(3, 1), (1, 1), (3, 2)]).words(), [(0, 1), (1, 1), (3, 3), (4, 8)]);
        assert_eq!(set.with_replaced(192..=255, &[]).words(), set.words());
        assert!(set.with_replaced(0..=256, &[]).is_empty());
    }
}
