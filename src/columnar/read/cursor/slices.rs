//! Splits stripes among the processes of a parallel scan, so that none idles while another finishes a whole stripe.

use super::{Cursor, Filter, Unit};
use std::ops::Range;

const ROWS_PER_SLICE: u32 = 24 << 10;
/// Only the last stripes are split, because each process that shares a stripe reads its metadata.
const SPLIT_STRIPES: usize = 8;

/// One of several equal parts of a stripe.
#[derive(Clone, Copy)]
pub struct Slice {
    number: usize,
    count: usize,
}

impl Slice {
    pub const WHOLE: Self = Self { number: 0, count: 1 };

    pub fn is_first(self) -> bool {
        self.number == 0
    }

    /// Its range among the stripe's vectors.
    pub fn of(self, vectors: usize) -> Range<usize> {
        vectors * self.number / self.count..vectors * (self.number + 1) / self.count
    }
}

impl<F: Filter> Cursor<F> {
    /// For a parallel scan that has not started. Cold stripes stay whole, to keep their requests large.
    pub fn with_slices(mut self) -> Self {
        if !self.filter.allows_slices() {
            return self;
        }
        let plan = &mut self.plan;
        for unit in std::mem::take(&mut plan.units) {
            let count = match unit {
                Unit::Stripe(index)
                    if index + SPLIT_STRIPES >= plan.stripes.len() && plan.stripes[index].meta.cold.is_none() =>
                {
                    (plan.stripes[index].meta.row_count / ROWS_PER_SLICE).max(1) as usize
                }
                _ => 1,
            };
            plan.units.extend(std::iter::repeat_n(unit, count));
            plan.slices.extend((0..count).map(|number| Slice { number, count }));
        }
        self
    }
}
