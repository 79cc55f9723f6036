//! The bulk tombstone format: a bitmap of the rows in a span that one command deleted or updated, and their new
//! versions (docs/format.md).

use super::key::{RowNumber, SPAN_ROWS, Span};

/// Words of the bitmap. It starts at a multiple of 64 rows, to align with tombstone sets.
const WORDS: usize = SPAN_ROWS.div_ceil(64) as usize + 1;
const BITMAP: usize = WORDS * 8;
const ENTRY: usize = 8;
/// Maximum number of new versions per bulk tombstone: two such tuples fill a page.
pub const MAX_SUCCESSORS: usize = 480;

/// The low bits of an entry hold the new row number. Above them is the old row's bit index, counted from 1.
const NUMBER_BITS: u32 = 48;
const KEEPS_KEY: u64 = 1 << 63;

/// The version that has replaced a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Successor {
    pub row: RowNumber,
    /// The columns that foreign keys may reference are unchanged.
    pub keeps_key: bool,
}

/// Some rows of a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpanRows {
    span: Span,
    words: [u64; WORDS],
}

impl SpanRows {
    pub fn none(span: Span) -> Self {
        Self { span, words: [0; WORDS] }
    }

    /// Parses a bulk tombstone; `None` if it is too short.
    pub fn parse(span: Span, payload: &[u8]) -> Option<Self> {
        let words = payload.first_chunk::<BITMAP>()?.as_chunks::<8>().0;
        Some(Self { span, words: std::array::from_fn(|word| u64::from_le_bytes(words[word])) })
    }

    /// Whether a row of the span is among them.
    #[inline]
    pub fn contains(&self, row: RowNumber) -> bool {
        self.words[bit(row) / 64] >> (row.0 % 64) & 1 == 1
    }

    /// Adds a row of the span.
    #[inline]
    pub fn insert(&mut self, row: RowNumber) {
        self.words[bit(row) / 64] |= 1 << (row.0 % 64);
    }

    /// Adds other rows of the span.
    pub fn add(&mut self, other: &Self) {
        self.words.iter_mut().zip(other.words).for_each(|(word, other)| *word |= other);
    }

    /// The non-zero words, each as its first row number divided by 64, and its bits.
    pub fn words(&self) -> impl Iterator<Item = (u64, u64)> + use<> {
        (self.span.first().0 / 64..).zip(self.words).filter(|(_, bits)| *bits != 0)
    }

    pub fn rows(&self) -> impl Iterator<Item = RowNumber> + use<> {
        self.words().flat_map(rows_of_word)
    }
}

/// The rows that a word has, ascending.
pub fn rows_of_word((word, bits): (u64, u64)) -> impl Iterator<Item = RowNumber> {
    let rest = std::iter::successors(Some(bits), |bits| Some(bits & bits.wrapping_sub(1)));
    rest.take_while(|bits| *bits != 0).map(move |bits| RowNumber(word * 64 + u64::from(bits.trailing_zeros())))
}

#[inline]
fn bit(row: RowNumber) -> usize {
    (row.0 - Span::of(row).first().0 / 64 * 64) as usize
}

/// An empty payload with capacity for this many new versions.
pub fn empty(successors: usize) -> Vec<u8> {
    vec![0; BITMAP + successors * ENTRY]
}

/// The payload offset and bits that add a row.
#[inline]
pub fn mark(row: RowNumber) -> (usize, [u8; 1]) {
    (bit(row) / 8, [1 << (row.0 % 8)])
}

/// The payload offset and bytes that record a row's new version, after `before` others.
#[inline]
pub fn entry(before: usize, row: RowNumber, successor: Successor) -> (usize, [u8; ENTRY]) {
    let flag = if successor.keeps_key { KEEPS_KEY } else { 0 };
    (BITMAP + before * ENTRY, (flag | (bit(row) as u64 + 1) << NUMBER_BITS | successor.row.0).to_le_bytes())
}

/// The new version of a row of a bulk tombstone; none if the row was deleted.
pub fn successor(payload: &[u8], row: RowNumber) -> Option<Successor> {
    let mut entries = payload.get(BITMAP..)?.as_chunks::<ENTRY>().0.iter().map(|entry| u64::from_le_bytes(*entry));
    let entry = entries.find(|entry| (entry & !KEEPS_KEY) >> NUMBER_BITS == bit(row) as u64 + 1)?;
    Some(Successor { row: RowNumber(entry & ((1 << NUMBER_BITS) - 1)), keeps_key: entry & KEEPS_KEY != 0 })
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::columnar::store::key::{MAX_BLOCKS, block_start};

    #[test]
    fn rows_and_their_successors_come_back() {
        let last = RowNumber(block_start(MAX_BLOCKS).0 - 1);
        for span in (0..20).map(Span).chain([Span::of(last)]) {
            let rows = [span.first(), RowNumber(span.first().0 + 65), span.last()];
            let new = [Successor { row: last, keeps_key: false }, Successor { row: RowNumber(0), keeps_key: true }];
            let mut payload = empty(3);
            for (at, [bits]) in rows.map(mark) {
                payload[at] |= bits;
            }
            for (before, (row, new)) in [(rows[2], new[0]), (rows[0], new[1])].into_iter().enumerate() {
                let (at, bytes) = entry(before, row, new);
                payload[at..at + ENTRY].copy_from_slice(&bytes);
            }
            let found = SpanRows::parse(span, &payload).unwrap();
            assert_eq!(found.rows().collect::<Vec<_>>(), rows);
            assert!((span.first().0..=span.last().0).map(RowNumber).all(|r| found.contains(r) == rows.contains(&r)));
            assert_eq!(rows.map(|row| successor(&payload, row)), [Some(new[1]), None, Some(new[0])]);
            assert_eq!(SpanRows::parse(span, &payload[..BITMAP - 1]), None);
        }
    }
}
