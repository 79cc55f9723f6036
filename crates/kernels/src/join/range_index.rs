//! Binary search for the inequality clauses of a join.
//!
//! Each build row has a start and optionally an end, as order-preserving integers. The rows of a join key are sorted by start when
//! the key is first probed. A running maximum of their ends skips the intervals that end too early.

use super::{NONE, Table};
use crate::aggregate::OutOfMemory;
use crate::batch::MAX_ROWS;
use orochi_encoding::Selection;
use orochi_simd::prefetch_element;
use std::ops::Range;

/// A larger index is prefetched.
const CACHED_ROWS: usize = 8192;

/// An inclusive limit that a probe row sets for its matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    MinStart,
    MaxStart,
    MinEnd,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    start: i64,
    end: i64,
    /// [`NONE`] if a null bound rules out any match.
    row: u32,
}

/// The sorted build rows, and the candidates of the current probe batch. A position is an index into the sorted rows.
#[derive(Debug, Default)]
pub struct RangeIndex {
    unsorted: Vec<Entry>,
    /// The positions of a key's rows, indexed by the first row of its chain.
    groups: Vec<Range<u32>>,
    sorted: Vec<Entry>,
    max_ends: Vec<i64>,
    /// For each probe row, its remaining positions and its [`Limit::MinEnd`].
    candidates: Vec<(Range<usize>, i64)>,
}

impl RangeIndex {
    /// The memory for each build row.
    pub const ROW_BYTES: usize = 2 * size_of::<Entry>() + 16;

    pub fn with_capacity(rows: usize) -> Result<Self, OutOfMemory> {
        let mut index = Self { candidates: vec![(0..0, 0); MAX_ROWS], ..Self::default() };
        index.unsorted.try_reserve_exact(rows)?;
        index.groups.try_reserve_exact(rows)?;
        index.sorted.try_reserve_exact(rows)?;
        index.max_ends.try_reserve_exact(rows)?;
        index.groups.resize(rows, NONE..NONE);
        Ok(index)
    }

    /// Adds the next build row.
    #[inline]
    pub fn push(&mut self, start: i64, end: i64, can_match: bool) {
        self.unsorted.push(Entry { start, end, row: if can_match { self.unsorted.len() as u32 } else { NONE } });
    }

    /// Starts a batch with the result of [`Table::first`]: all rows of a key are candidates.
    pub fn begin(&mut self, table: &Table, first: &[u32; MAX_ROWS], rows: &Selection, pause: &dyn Fn()) {
        for row in rows.iter() {
            let head = first[row] as usize;
            if self.groups[head].start == NONE {
                pause();
                self.groups[head] = self.sort_chain(table, row, first[row]);
            }
            self.candidates[row] = (self.groups[head].start as usize..self.groups[head].end as usize, i64::MIN);
            let Range { start, end } = self.candidates[row].0;
            if self.sorted.len() > CACHED_ROWS {
                [start, start.midpoint(end), end.saturating_sub(1)]
                    .into_iter()
                    .for_each(|at| prefetch_element(&self.sorted, at));
                prefetch_element(&self.max_ends, start.midpoint(end));
            }
        }
    }

    fn sort_chain(&mut self, table: &Table, probe_row: usize, mut row: u32) -> Range<u32> {
        let from = self.sorted.len();
        while row != NONE {
            self.sorted.extend(Some(self.unsorted[row as usize]).filter(|entry| entry.row != NONE));
            row = table.following(probe_row, row);
        }
        self.sorted[from..].sort_unstable_by_key(|entry| entry.start);
        let mut max_end = i64::MIN;
        for entry in &self.sorted[from..] {
            max_end = max_end.max(entry.end);
            self.max_ends.push(max_end);
        }
        from as u32..self.sorted.len() as u32
    }

    /// Applies a limit to the candidates. Returns the rows that still have some.
    pub fn narrow(&mut self, limit: Limit, values: &[i64; MAX_ROWS], rows: &Selection) -> Selection {
        rows.filter(|row| {
            let ((range, min_end), value) = (&mut self.candidates[row], values[row]);
            let entries = &self.sorted[range.clone()];
            match limit {
                Limit::MinStart => range.start += entries.partition_point(|entry| entry.start < value),
                Limit::MaxStart => range.end = range.start + entries.partition_point(|entry| entry.start <= value),
                Limit::MinEnd => {
                    *min_end = value;
                    range.start += match &self.max_ends[range.clone()] {
                        // Of disjoint intervals, only the last one that has started can match.
                        [earlier @ .., previous, last] if *previous < value => {
                            earlier.len() + 1 + usize::from(*last < value)
                        }
                        ends => ends.partition_point(|end| *end < value),
                    };
                }
            }
            range.start < range.end
        })
    }

    /// The first position of a probe row's matches at or after `from`, or [`NONE`].
    #[inline]
    pub fn seek(&self, row: usize, from: u32) -> u32 {
        let (range, min_end) = &self.candidates[row];
        (range.start.max(from as usize)..range.end)
            .find(|at| self.sorted[*at].end >= *min_end)
            .map_or(NONE, |at| at as u32)
    }

    /// Like [`Self::seek`], but passes over the positions that `skip` does. It returns the first one from its argument on that is of interest.
    #[inline]
    pub fn seek_skipping(&self, row: usize, from: u32, mut skip: impl FnMut(u32) -> u32) -> u32 {
        let (range, min_end) = &self.candidates[row];
        let mut at = from.max(range.start as u32);
        while (at as usize) < range.end {
            at = skip(at);
            if (at as usize) < range.end && self.sorted[at as usize].end >= *min_end {
                return at;
            }
            at += 1;
        }
        NONE
    }

    /// The build row at a position. [`NONE`] maps to itself.
    #[inline]
    pub fn row(&self, position: u32) -> u32 {
        self.sorted.get(position as usize).map_or(NONE, |entry| entry.row)
    }
}
