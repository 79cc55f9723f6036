//! Points and time intervals. Times are microseconds since 2000-01-01 UTC, as in PostgreSQL.

use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::ops::Range;

/// PostgreSQL's finite timestamps.
pub const TIMES: Range<i64> = -211_813_488_000_000_000..9_223_371_331_200_000_000;
pub const MICROSECONDS_PER_SECOND: f64 = 1e6;

/// A point in a buffer or a timevector, at any alignment.
pub type Packed = [u8; 16];

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub time: i64,
    pub value: f64,
}

/// The difference of two timestamps can exceed an `i64`.
pub fn seconds(from: i64, to: i64) -> f64 {
    (to.abs_diff(from) as f64).copysign(if to < from { -1.0 } else { 1.0 }) / MICROSECONDS_PER_SECOND
}

/// Whether the points have finite times that never decrease.
pub fn are_ordered(points: &[Point]) -> bool {
    points.iter().all(|point| TIMES.contains(&point.time)) && points.is_sorted_by_key(|point| point.time)
}

impl Point {
    pub fn new(time: i64, value: f64) -> Result<Self> {
        TIMES.contains(&time).then_some(Self { time, value }).ok_or(Error::InfiniteTime)
    }

    pub fn pack(self) -> Packed {
        ((u128::from(self.value.to_bits()) << 64) | u128::from(self.time as u64)).to_le_bytes()
    }

    pub fn unpack(packed: &Packed) -> Self {
        let bits = u128::from_le_bytes(*packed);
        Self { time: bits as i64, value: f64::from_bits((bits >> 64) as u64) }
    }

    /// PostgreSQL's order, in which NaN is the greatest value.
    pub fn by_value(&self, other: &Self) -> Ordering {
        self.value.partial_cmp(&other.value).unwrap_or_else(|| self.value.is_nan().cmp(&other.value.is_nan()))
    }

    /// Values break ties, so that results do not depend on the order of rows.
    pub fn by_time(&self, other: &Self) -> Ordering {
        self.time.cmp(&other.time).then_with(|| self.by_value(other))
    }
}

/// From `start` to `end`, which is exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    pub start: i64,
    pub end: i64,
}

impl Bounds {
    pub fn is_finite(self) -> bool {
        TIMES.contains(&self.start) && TIMES.contains(&self.end)
    }

    /// The smallest interval that covers both; unknown if either is.
    pub fn hull(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        one.zip(other).map(|(one, other)| Self { start: one.start.min(other.start), end: one.end.max(other.end) })
    }
}

/// An area or increase, and the time in which it accrued.
#[derive(Debug, Clone, Copy)]
pub struct Accrued {
    pub amount: f64,
    pub start: i64,
    pub end: i64,
}

impl Accrued {
    pub fn per_second(self) -> Option<f64> {
        crate::divide(self.amount, seconds(self.start, self.end))
    }
}
