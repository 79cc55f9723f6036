//! Seeded random inputs.

use std::cell::Cell;
use std::ops::Range;

use super::*;

pub struct Random(Cell<u64>);

impl Random {
    pub fn new(seed: u64) -> Self {
        Random(Cell::new(seed))
    }

    /// A number of at most `width` bits.
    pub fn bits(&self, width: u32) -> u64 {
        self.0.set(self.0.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        sketch::mix(self.0.get()).checked_shr(64 - width).unwrap_or(0)
    }

    pub fn within(&self, range: Range<usize>) -> usize {
        range.start + self.bits(64) as usize % range.len()
    }

    pub fn one_in(&self, count: usize) -> bool {
        self.within(0..count) == 0
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.within(0..choices.len())].clone()
    }

    pub fn bytes(&self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.bits(8) as u8).collect()
    }

    /// Row counts for both bit-packing layouts: FastLanes for a full vector, a bit stream otherwise.
    pub fn row_counts(&self) -> [usize; 2] {
        [MAX_VECTOR_ROWS, self.within(600..MAX_VECTOR_ROWS)]
    }

    /// A varlena with a short header, a long one, or that of a value compressed by PostgreSQL.
    pub fn varlena(&self, content: &[u8]) -> Vec<u8> {
        let kind = self.within(0..8);
        let mut value = varlena(content, kind < 3);
        if kind == 0 {
            value[0] |= 2;
        }
        value
    }

    /// All rows, a dense and a sparse subset, a range, a single row and no row.
    pub fn selections(&self, rows: usize) -> [Selection; 6] {
        let select = |wanted: &dyn Fn(usize) -> bool| {
            let mut selection = Selection::none();
            (0..rows).filter(|row| wanted(*row)).for_each(|row| selection.insert(row));
            selection
        };
        let start = self.within(0..rows);
        let range = start..=self.within(start..rows);
        [
            Selection::first(rows),
            select(&|_| !self.one_in(8)),
            select(&|_| self.one_in(40)),
            select(&|row| range.contains(&row)),
            select(&|row| row == start),
            Selection::none(),
        ]
    }
}
