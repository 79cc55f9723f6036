//! Encodes the row numbers of a stripe.
//!
//! Consecutive numbers take no space. Others are stored in one block per vector, with their bounds in the footer. In a
//! sorted stripe they can be in any order.

use std::ops::RangeInclusive;

use crate::bytes::{Cursor, checksum, reserve, with_capacity};
use crate::codecs::integers::{self, IntegerScratch};
use crate::{EncodingError, Result};

pub(crate) const WHAT: &str = "row-number block";

/// The row numbers of one vector, as the footer states them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RowBlockEntry {
    /// The least number.
    pub first: u64,
    /// What the greatest number adds to the least.
    pub span: u32,
    /// Where the block starts in the stripe.
    pub offset: u64,
    /// Bytes of the block; 0 if the numbers are consecutive.
    pub len: u32,
    /// XXH3-64 of the block.
    pub checksum: u64,
}

impl RowBlockEntry {
    /// The least and the greatest number.
    pub fn bounds(&self) -> RangeInclusive<u64> {
        self.first..=self.first.saturating_add(self.span.into())
    }
}

/// How a stripe's rows are numbered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RowNumbers {
    /// From the stripe's first row number on without a gap.
    Dense,
    /// Vector by vector, increasing over the whole stripe.
    Listed(Vec<RowBlockEntry>),
    /// Vector by vector, in any order.
    Permuted(Vec<RowBlockEntry>),
}

impl RowNumbers {
    /// The vectors' entries, none if there is no need for them.
    pub fn entries(&self) -> &[RowBlockEntry] {
        match self {
            RowNumbers::Dense => &[],
            RowNumbers::Listed(entries) | RowNumbers::Permuted(entries) => entries,
        }
    }
}

/// Appends the block of a vector's `numbers` to `out` and describes it. `offset` is left for the footer.
pub(crate) fn encode_block(numbers: &[u64], scratch: &mut IntegerScratch, out: &mut Vec<u8>) -> Result<RowBlockEntry> {
    let (first, last) = numbers.iter().fold((u64::MAX, 0), |(a, b), number| (a.min(*number), b.max(*number)));
    let span = u32::try_from(last.saturating_sub(first))
        .map_err(|_| EncodingError::inconsistent(WHAT, "row number range is too wide"))?;
    let start = out.len();
    if !numbers.array_windows().all(|[a, b]| a.checked_add(1) == Some(*b)) {
        let mut offsets = with_capacity(numbers.len())?;
        offsets.extend(numbers.iter().map(|number| (number - first) as i64));
        integers::encode(&offsets, scratch, out)?;
    }
    let block = out.get(start..).unwrap_or_default();
    Ok(RowBlockEntry { first, span, offset: 0, len: block.len() as u32, checksum: checksum(block) })
}

/// The row numbers of one vector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowBlock {
    /// `rows` numbers from `first` on.
    Consecutive { first: u64, rows: u16 },
    /// Any numbers, in the order of the rows.
    Listed(Vec<u64>),
}

impl RowBlock {
    /// Decodes the block that `entry` describes, of a vector with `rows` rows.
    pub(crate) fn decode(entry: &RowBlockEntry, rows: u16, increasing: bool, bytes: &[u8]) -> Result<Self> {
        if checksum(bytes) != entry.checksum {
            return Err(EncodingError::Checksum { what: WHAT });
        }
        let mut offsets: Vec<i64> = with_capacity(usize::from(rows))?;
        offsets.resize(usize::from(rows), 0);
        let mut cursor = Cursor::new(bytes, WHAT);
        integers::decode(&mut cursor, &mut offsets, &mut IntegerScratch::default())?;
        cursor.finish()?;
        let in_order = !increasing || offsets.array_windows().all(|[a, b]| a < b);
        if !in_order || offsets.iter().any(|offset| !(0..=i64::from(entry.span)).contains(offset)) {
            return Err(EncodingError::inconsistent(WHAT, "row number is out of range or out of order"));
        }
        let mut numbers = Vec::new();
        reserve(&mut numbers, offsets.len())?;
        numbers.extend(offsets.iter().map(|offset| entry.first.saturating_add(*offset as u64)));
        Ok(RowBlock::Listed(numbers))
    }

    /// How many rows there are.
    pub fn len(&self) -> usize {
        match self {
            RowBlock::Consecutive { rows, .. } => usize::from(*rows),
            RowBlock::Listed(numbers) => numbers.len(),
        }
    }

    /// Number of row `index` of the vector.
    #[inline]
    pub fn get(&self, index: usize) -> Option<u64> {
        match self {
            RowBlock::Consecutive { first, rows } => (index < usize::from(*rows)).then(|| first + index as u64),
            RowBlock::Listed(numbers) => numbers.get(index).copied(),
        }
    }

    /// All numbers, in the order of the rows.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// Which row of the vector has `number`, if any has. In a stripe whose numbers do not increase `Permutation` is what finds a row.
    pub fn find(&self, number: u64) -> Option<u16> {
        match self {
            RowBlock::Consecutive { first, rows } => {
                let index = number.checked_sub(*first)?;
                (index < u64::from(*rows)).then_some(index as u16)
            }
            RowBlock::Listed(numbers) => numbers.binary_search(&number).ok().map(|index| index as u16),
        }
    }

    /// Where numbers increase, the first index from `from` on whose number is at least `number`.
    #[inline]
    pub fn lower_bound(&self, number: u64, from: usize) -> usize {
        match self {
            RowBlock::Consecutive { first, rows } => number.saturating_sub(*first).min((*rows).into()) as usize,
            RowBlock::Listed(numbers) => match &numbers[from..] {
                [] => from,
                [first, ..] if *first >= number => from,
                [_, second, ..] if *second >= number => from + 1,
                rest => from + rest.partition_point(|other| *other < number),
            },
        }
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        match self {
            RowBlock::Consecutive { .. } => 0,
            RowBlock::Listed(numbers) => numbers.capacity() * size_of::<u64>(),
        }
    }
}
