//! The counts of the last minute, as a ring of periods. Time is the number of a period, so nothing has to run to expire them.

use super::clock::NANOSECONDS_PER_SECOND;
use bytemuck::{Pod, Zeroable};
use serde::{Deserialize, Serialize};
use std::ops::AddAssign;

pub const PERIOD_SECONDS: u64 = 15;
/// With the current one, which is incomplete.
const PERIODS: u64 = 4;

pub fn period_at(nanoseconds: u64) -> u64 {
    nanoseconds / (PERIOD_SECONDS * NANOSECONDS_PER_SECOND)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub reads: u64,
    pub writes: u64,
    pub nanoseconds: u64,
}

impl Counts {
    pub fn milliseconds(self) -> f64 {
        self.nanoseconds as f64 / 1e6
    }

    /// Its fraction of a total time.
    pub fn share_of(self, nanoseconds: u64) -> f64 {
        self.nanoseconds as f64 / nanoseconds.max(self.nanoseconds).max(1) as f64
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.nanoseconds += other.nanoseconds;
    }
}

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Bucket {
    reads: u32,
    writes: u32,
    nanoseconds: u64,
}

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
pub struct Window {
    /// The period of the last addition.
    latest: u64,
    buckets: [Bucket; PERIODS as usize],
}

impl Window {
    /// How many periods have begun since the last addition.
    pub fn age(&self, period: u64) -> u64 {
        period.saturating_sub(self.latest)
    }

    /// Another process may have read the clock later and added first. The counts then go into its period.
    pub fn add(&mut self, period: u64, counts: Counts) {
        for back in 0..self.age(period).min(PERIODS) {
            self.buckets[((period - back) % PERIODS) as usize] = Bucket::zeroed();
        }
        self.latest = self.latest.max(period);
        let bucket = &mut self.buckets[(self.latest % PERIODS) as usize];
        bucket.reads = bucket.reads.saturating_add(counts.reads as u32);
        bucket.writes = bucket.writes.saturating_add(counts.writes as u32);
        bucket.nanoseconds += counts.nanoseconds;
    }

    pub fn sum(&self, period: u64) -> Counts {
        let mut sum = Counts::default();
        for back in 0..PERIODS.saturating_sub(self.age(period)) {
            let bucket = self.buckets[((self.latest + PERIODS - back) % PERIODS) as usize];
            sum += Counts { reads: bucket.reads.into(), writes: bucket.writes.into(), nanoseconds: bucket.nanoseconds };
        }
        sum
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_sum_covers_exactly_the_last_periods(steps in prop::collection::vec(0..7_u64, 1..40), idle in 0..6_u64) {
            let mut window = Window::zeroed();
            let mut periods = Vec::new();
            let mut period = 0;
            for step in steps {
                period += step;
                periods.push(period);
                window.add(period, Counts { reads: 1, writes: 2, nanoseconds: 3 });
            }
            let recent = periods.iter().filter(|added| **added + PERIODS > period + idle).count() as u64;
            prop_assert_eq!(window.sum(period + idle), Counts { reads: recent, writes: 2 * recent, nanoseconds: 3 * recent });
        }
    }

    #[test]
    fn a_late_addition_erases_nothing() {
        let mut window = Window::zeroed();
        let read = Counts { reads: 1, ..Counts::default() };
        for period in [9, 10, 9, 10] {
            window.add(period, read);
        }
        assert_eq!(window.sum(10).reads, 4);
    }
}
