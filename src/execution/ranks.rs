//! Estimates the rank of a value in a column from its statistics.

use crate::pg::catalog::{BuiltinType, statistic};
use crate::pg::node::{Planner, Ref};
use crate::pg::pg_sys::{Datum, Var};
use orochi_encoding::first_integer;
use std::ops::RangeInclusive;

/// The distribution of an integer column.
#[derive(Debug)]
pub struct Ranks {
    /// Bounds that divide the values that are not common into parts of equal size, ascending.
    bounds: Vec<i64>,
    /// Common values with their shares.
    common: Vec<(i64, f64)>,
    /// Share of the values that are not common.
    rest: f64,
    /// The correlation of the values with the physical row order.
    pub correlation: f64,
}

impl Ranks {
    /// `None` if nothing is known of the values. Shares are of all rows, some of which may be NULL.
    pub fn new(mut bounds: Vec<i64>, mut common: Vec<(i64, f64)>, correlation: f64) -> Option<Self> {
        bounds.sort_unstable();
        if bounds.len() < 2 {
            bounds.clear();
        }
        let sum: f64 = common.iter().map(|(_, share)| share).sum();
        // Without a histogram the common values are all that there are.
        let rest = if bounds.is_empty() { 0.0 } else { (1.0 - sum).max(0.0) };
        if sum + rest <= 0.0 {
            return None;
        }
        common.iter_mut().for_each(|(_, share)| *share /= sum + rest);
        Some(Self { bounds, common, rest: rest / (sum + rest), correlation })
    }

    /// The expected share of a value that is chosen in proportion to its frequency, counting only common values.
    pub fn concentration(&self) -> f64 {
        self.common.iter().map(|(_, share)| share * share).sum()
    }

    /// Share of the values that are less than `value`.
    pub fn below(&self, value: i64) -> f64 {
        let common: f64 = self.common.iter().filter(|(found, _)| *found < value).map(|(_, share)| share).sum();
        common + self.rest * self.histogram_fraction(value)
    }

    /// The fraction of the histogram below `value`, by linear interpolation.
    fn histogram_fraction(&self, value: i64) -> f64 {
        let parts = self.bounds.len().saturating_sub(1);
        let next = self.bounds.partition_point(|bound| *bound < value);
        let (Some(before), Some(after)) = (next.checked_sub(1).map(|at| self.bounds[at]), self.bounds.get(next)) else {
            return if next == 0 { 0.0 } else { 1.0 };
        };
        let within = (value as f64 - before as f64) / (*after as f64 - before as f64);
        ((next - 1) as f64 + within) / parts as f64
    }

    /// The fraction of the values within a range.
    pub fn within(&self, range: &RangeInclusive<i64>) -> f64 {
        self.below(range.end().saturating_add(1)) - self.below(*range.start())
    }

    /// From the least value that is known to the greatest.
    pub fn all(&self) -> RangeInclusive<i64> {
        let values = || self.bounds.iter().copied().chain(self.common.iter().map(|(value, _)| *value));
        values().min().unwrap_or(0)..=values().max().unwrap_or(0)
    }

    /// The least value that has at least this share of the values below it.
    pub fn at(&self, share: f64) -> i64 {
        let (least, most) = (*self.all().start(), self.all().end().saturating_add(1));
        first_integer(|value| self.below(value) >= share).unwrap_or(most).clamp(least, most)
    }
}

/// The distribution of an integer, date or timestamp column that has statistics.
pub fn ranks(root: Planner, column: Ref<Var>) -> Option<Ranks> {
    let read: fn(Datum) -> i64 = match BuiltinType::of(column.vartype)? {
        BuiltinType::Int2 => |value| i64::from(value.value() as i16),
        BuiltinType::Int4 | BuiltinType::Date => |value| i64::from(value.value() as i32),
        BuiltinType::Int8 | BuiltinType::Timestamp | BuiltinType::TimestampTz => |value| value.value() as i64,
        _ => return None,
    };
    // SAFETY: the column belongs to the query that `root` plans.
    let spread = unsafe { statistic::distribution(root.raw(), column.raw().cast()) }?;
    let common = spread.common.iter().map(|(value, share)| (read(*value), *share)).collect();
    Ranks::new(spread.histogram.iter().map(|value| read(*value)).collect(), common, spread.correlation)
}

/// From the least value that is known of a column to the greatest, if these are held as integers.
pub fn span(root: Planner, column: Ref<Var>) -> Option<RangeInclusive<i64>> {
    ranks(root, column).map(|ranks| ranks.all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_values_and_the_histogram_count_together() {
        let ranks = Ranks::new(vec![0, 10, 20, 40], vec![(15, 0.4)], 0.0).unwrap();
        assert_eq!((ranks.below(0), ranks.below(10), ranks.below(41)), (0.0, 0.6 / 3.0, 1.0));
        assert!((ranks.within(&(15..=15)) - 0.42).abs() < 1e-9);
        assert_eq!((ranks.at(0.0), ranks.at(0.19), ranks.at(1.0)), (0, 10, 40));
    }

    #[test]
    fn few_values_need_no_histogram() {
        let ranks = Ranks::new(Vec::new(), vec![(3, 0.2), (1, 0.2), (2, 0.4)], 1.0).unwrap();
        assert_eq!((ranks.below(1), ranks.below(2), ranks.below(4)), (0.0, 0.25, 1.0));
        assert!(Ranks::new(vec![7], Vec::new(), 0.0).is_none());
    }

    #[test]
    fn extremes_do_not_overflow() {
        let ranks = Ranks::new(vec![i64::MIN, 0, i64::MAX], Vec::new(), 0.0).unwrap();
        assert!((ranks.below(0) - 0.5).abs() < 1e-9 && ranks.at(0.5) <= 0);
        assert_eq!(ranks.within(&(i64::MIN..=i64::MAX)), 1.0);
    }
}
