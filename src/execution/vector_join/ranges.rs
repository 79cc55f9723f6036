//! Range joins: narrows the matches of each probe row by binary search (see [`RangeIndex`]).

use super::ordinals::{Conversion, NUMERIC_TOLERANCE};
use super::pairs::{BuildRows, Pairs, ProbeRows};
use super::plan::Bound;
use super::state::{SideInput, State, out_of_memory};
use crate::execution::batch_node::Batch;
use crate::execution::expression::Root;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::MAX_ROWS;
use orochi_kernels::join::{Limit, NONE, RangeIndex};

/// A compiled range clause. Its operands belong to the program over pairs.
pub struct Range {
    pub limit: Limit,
    pub bound: Bound,
    pub probe: (Root, Conversion),
    pub build: (Root, Conversion),
}

impl Range {
    /// Turns the ordinals of probe rows into inclusive limits. Returns the rows whose limit can be met.
    fn make_inclusive(&self, values: &mut [i64; MAX_ROWS], rows: &Selection) -> Selection {
        let inward = if self.limit == Limit::MaxStart { -1 } else { 1 };
        if self.probe.1 == Conversion::Numeric {
            values.iter_mut().for_each(|value| *value = value.saturating_sub(inward * NUMERIC_TOLERANCE));
        } else if self.bound == Bound::Exclusive {
            return rows.filter(|row| values[row].checked_add(inward).inspect(|limit| values[row] = *limit).is_some());
        }
        *rows
    }
}

impl State {
    fn build_range_index(&mut self) -> Result<RangeIndex, OrochiError> {
        let total = self.table.len();
        let mut index = RangeIndex::with_capacity(total).map_err(out_of_memory)?;
        for from in (0..total).step_by(MAX_ROWS) {
            check_for_interrupts();
            let len = MAX_ROWS.min(total - from);
            let mut pairs =
                Pairs::new(len, ProbeRows::None, BuildRows::Some((from as u32..(from + len) as u32).collect()), self);
            let (mut rows, mut starts, mut ends) = (Selection::first(len), [0; MAX_ROWS], [i64::MAX; MAX_ROWS]);
            self.program.release_batch();
            for range in &self.ranges {
                if rows.is_empty() {
                    break;
                }
                let column = self.program.evaluate(range.build.0, &rows, &mut pairs)?;
                let known = rows.and_not(&column.null_rows());
                range.build.1.apply(
                    &column,
                    &known,
                    if range.limit == Limit::MinEnd { &mut ends } else { &mut starts },
                );
                if range.bound != Bound::OpenEnded {
                    rows = known;
                }
            }
            (0..len).for_each(|row| index.push(starts[row], ends[row], rows.contains(row)));
        }
        Ok(index)
    }

    /// Replaces the first match of each row by the first position within its range. Returns the rows that have one.
    pub fn search_ranges(
        &mut self,
        batch: &Batch,
        mut rows: Selection,
        first: &mut [u32; MAX_ROWS],
    ) -> Result<Selection, OrochiError> {
        let mut index = self.range_index.take().map_or_else(|| self.build_range_index(), Ok)?;
        index.begin(&self.table, first, &rows, &|| {
            check_for_interrupts();
        });
        self.program.release_batch();
        for range in &self.ranges {
            if rows.is_empty() {
                break;
            }
            let column = self.program.evaluate(range.probe.0, &rows, &mut SideInput { batch, first: 0 })?;
            let (known, mut values) = (rows.and_not(&column.null_rows()), [i64::MAX; MAX_ROWS]);
            range.probe.1.apply(&column, &known, &mut values);
            let limited =
                range.make_inclusive(&mut values, if range.bound == Bound::OpenEnded { &rows } else { &known });
            rows = index.narrow(range.limit, &values, &limited);
        }
        first.fill(NONE);
        rows.iter().for_each(|row| first[row] = index.seek(row, 0));
        rows.keep(first, |position| *position != NONE);
        self.range_index = Some(index);
        Ok(rows)
    }

    /// The next match of a probe row. A match is a position in the range index if there is one, and otherwise a build row.
    #[inline]
    pub fn following(&self, row: usize, current: u32) -> u32 {
        match &self.range_index {
            Some(index) => index.seek(row, current + 1),
            None => self.table.following(row, current),
        }
    }

    /// The build row of a match.
    #[inline]
    pub fn build_row(&self, found: u32) -> u32 {
        self.range_index.as_ref().map_or(found, |index| index.row(found))
    }

    /// The build rows of matches.
    pub fn build_rows(&self, found: &[u32]) -> Vec<u32> {
        match &self.range_index {
            Some(index) => found.iter().map(|position| index.row(*position)).collect(),
            None => found.to_vec(),
        }
    }
}
