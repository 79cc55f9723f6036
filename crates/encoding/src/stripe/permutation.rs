//! Lookup by row number in stripes that are not in row number order.

use super::row_numbers::{RowBlock, WHAT};
use crate::bytes::with_capacity;
use crate::{EncodingError, Result};

/// Numbers that a stripe may have for each of its rows if each is to have a bit.
const MAX_SPREAD: u64 = 32;

/// Where the rows of a stripe are whose numbers do not increase: for each number that there is, in order, the place of its row.
#[derive(Debug)]
pub struct Permutation {
    numbers: Numbers,
    /// Places, counted from the start of the stripe.
    ordinals: Vec<u32>,
}

/// Row numbers less the stripe's first.
#[derive(Debug)]
enum Numbers {
    /// A bit for each that there could be, and how many are set before each word.
    Bits { words: Vec<u64>, before: Vec<u32> },
    /// Those that there are, if they lie far apart.
    List(Vec<u32>),
}

fn filled<T: Clone>(value: T, len: usize) -> Result<Vec<T>> {
    let mut filled = with_capacity(len)?;
    filled.resize(len, value);
    Ok(filled)
}

impl Permutation {
    /// Of a stripe with row numbers from `first_row` to `last_row`, from those of its vectors, which come in order.
    pub fn build(first_row: u64, last_row: u64, blocks: &[RowBlock]) -> Result<Self> {
        let mut offsets = with_capacity(blocks.iter().map(RowBlock::len).sum())?;
        for number in blocks.iter().flat_map(RowBlock::iter) {
            let offset = number.checked_sub(first_row).filter(|_| number <= last_row);
            offsets.push(offset.and_then(|offset| u32::try_from(offset).ok()).ok_or(misplaced())?);
        }
        let span = last_row.saturating_sub(first_row).saturating_add(1);
        if span <= offsets.len() as u64 * MAX_SPREAD { Self::ranked(span, &offsets) } else { Self::listed(&offsets) }
    }

    fn ranked(span: u64, offsets: &[u32]) -> Result<Self> {
        let mut words = filled(0u64, span.div_ceil(64) as usize)?;
        for offset in offsets {
            let word = words.get_mut((offset / 64) as usize).ok_or(misplaced())?;
            let bit = 1 << (offset % 64);
            if *word & bit != 0 {
                return Err(ambiguous());
            }
            *word |= bit;
        }
        let mut before = with_capacity(words.len())?;
        let mut count = 0;
        for word in &words {
            before.push(count);
            count += word.count_ones();
        }
        let numbers = Numbers::Bits { words, before };
        let mut ordinals = filled(0, offsets.len())?;
        for (ordinal, offset) in (0..).zip(offsets) {
            if let Some(place) = numbers.rank(*offset).and_then(|rank| ordinals.get_mut(rank)) {
                *place = ordinal;
            }
        }
        Ok(Self { numbers, ordinals })
    }

    fn listed(offsets: &[u32]) -> Result<Self> {
        let mut pairs: Vec<(u32, u32)> = with_capacity(offsets.len())?;
        pairs.extend(offsets.iter().copied().zip(0..));
        pairs.sort_unstable();
        if pairs.array_windows().any(|[a, b]| a.0 == b.0) {
            return Err(ambiguous());
        }
        let (mut list, mut ordinals) = (with_capacity(pairs.len())?, with_capacity(pairs.len())?);
        list.extend(pairs.iter().map(|pair| pair.0));
        ordinals.extend(pairs.iter().map(|pair| pair.1));
        Ok(Self { numbers: Numbers::List(list), ordinals })
    }

    /// The place of the row whose number is `offset` more than the stripe's first.
    pub fn find(&self, offset: u64) -> Option<u32> {
        self.ordinals.get(self.numbers.rank(u32::try_from(offset).ok()?)?).copied()
    }

    /// The rows whose numbers are `start` to `end` more than the stripe's first, `end` excluded: what they are more, and their places.
    pub fn range(&self, start: u64, end: u64) -> Vec<(u32, u32)> {
        let end = u32::try_from(end).unwrap_or(u32::MAX);
        let Ok(start) = u32::try_from(start) else { return Vec::new() };
        let (from, offsets) = self.numbers.between(start, end);
        offsets.into_iter().zip(self.ordinals.iter().skip(from).copied()).collect()
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        let numbers = match &self.numbers {
            Numbers::Bits { words, before } => {
                words.capacity() * size_of::<u64>() + before.capacity() * size_of::<u32>()
            }
            Numbers::List(list) => list.capacity() * size_of::<u32>(),
        };
        numbers + self.ordinals.capacity() * size_of::<u32>()
    }
}

impl Numbers {
    /// How many numbers come before one; `None` if it is none of them.
    fn rank(&self, offset: u32) -> Option<usize> {
        match self {
            Self::Bits { words, before } => {
                let (at, bit) = ((offset / 64) as usize, 1 << (offset % 64));
                let word = words.get(at).filter(|word| **word & bit != 0)?;
                Some(*before.get(at)? as usize + (word & (bit - 1)).count_ones() as usize)
            }
            Self::List(list) => list.binary_search(&offset).ok(),
        }
    }

    /// The numbers from `start` on and before `end`, and how many come before them.
    fn between(&self, start: u32, end: u32) -> (usize, Vec<u32>) {
        match self {
            Self::Bits { words, .. } => {
                let end = end.min((words.len() * 64) as u32);
                let is_there = |offset: &u32| words[(offset / 64) as usize] >> (offset % 64) & 1 == 1;
                let found: Vec<u32> = (start..end).filter(is_there).collect();
                (found.first().and_then(|first| self.rank(*first)).unwrap_or(0), found)
            }
            Self::List(list) => {
                let from = list.partition_point(|offset| *offset < start);
                let until = list.partition_point(|offset| *offset < end);
                (from, list.get(from..until).unwrap_or_default().to_vec())
            }
        }
    }
}

fn misplaced() -> EncodingError {
    EncodingError::inconsistent(WHAT, "row number is out of range or out of order")
}

fn ambiguous() -> EncodingError {
    EncodingError::inconsistent(WHAT, "duplicate row number")
}

#[cfg(test)]
mod unit {
    use super::*;

    fn build(first_row: u64, last_row: u64, numbers: &[u64]) -> Result<Permutation> {
        let blocks: Vec<RowBlock> = numbers.chunks(1024).map(|numbers| RowBlock::Listed(numbers.to_vec())).collect();
        Permutation::build(first_row, last_row, &blocks)
    }

    #[test]
    fn finds_what_was_put_in() {
        // Neighbours, and numbers that lie far apart.
        for spread in [1, 3, 1000] {
            let numbers: Vec<u64> = (0..5000).map(|row| 77 + row * 1237 % 5000 * spread).collect();
            let permutation = build(77, 77 + 4999 * spread, &numbers).unwrap();
            assert_eq!(matches!(permutation.numbers, Numbers::List(_)), spread == 1000);
            for (ordinal, number) in (0..).zip(&numbers) {
                assert_eq!(permutation.find(number - 77), Some(ordinal));
            }
            for offset in [5000 * spread, u64::MAX].into_iter().chain((spread > 1).then_some(1)) {
                assert_eq!(permutation.find(offset), None);
            }
            let mut sorted: Vec<(u32, u32)> = numbers.iter().map(|number| (number - 77) as u32).zip(0..).collect();
            sorted.sort_unstable();
            for (start, end) in
                [(0, u64::MAX), (700 * spread, 900 * spread + 1), (4999 * spread, 4999 * spread), (9, 5)]
            {
                let expected = sorted.iter().filter(|(offset, _)| (start..end).contains(&u64::from(*offset)));
                assert_eq!(permutation.range(start, end), expected.copied().collect::<Vec<_>>(), "{start} to {end}");
            }
        }
    }

    #[test]
    fn refuses_numbers_that_cannot_be() {
        for numbers in [[5, 5], [4, 6], [6, 200_001]] {
            assert!(build(5, 200_000, &numbers).is_err());
            assert!(build(5, 20, &numbers).is_err());
        }
        assert_eq!(build(5, 20, &[]).unwrap().find(0), None);
    }
}
