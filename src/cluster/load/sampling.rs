//! Decides which measurements a busy session records.
//!
//! Recording would be a noticeable part of a very short statement. So once a session has used up its allowance for a period, it records
//! a random one of every few short measurements, multiplied by that number. Long ones are always recorded, which keeps the error of times low.

use super::window;
use std::cell::Cell;
use xxhash_rust::xxh3::xxh3_64;

/// Measurements in each period that are all recorded: 100 per second.
const ALLOWANCE: u64 = 100 * window::PERIOD_SECONDS;
/// A measurement of a tenth of this is recorded with a probability of a tenth.
const LONG_NANOSECONDS: u64 = 500_000;
const MAX_WEIGHT: u64 = 16;

thread_local! {
    /// A period, and the number of measurements in it.
    static SEEN: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// How many measurements this one stands for, or `None` if it is skipped. Raises nothing.
#[inline]
pub fn weight(now: u64, nanoseconds: u64) -> Option<u64> {
    let period = window::period_at(now);
    let (last_period, last_count) = SEEN.get();
    let count = if period == last_period { last_count + 1 } else { 1 };
    SEEN.set((period, count));
    if count <= ALLOWANCE {
        return Some(1);
    }
    let weight = (LONG_NANOSECONDS / nanoseconds.max(1)).clamp(1, MAX_WEIGHT);
    // A regular stride could always hit the same statement of a transaction.
    let random = xxh3_64(&now.wrapping_add(count).to_le_bytes());
    random.is_multiple_of(weight).then_some(weight)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn weights_add_up_to_the_number_of_measurements() {
        for (period, nanoseconds) in [(1, 2_000), (2, 100_000), (3, LONG_NANOSECONDS)] {
            let start = period * window::PERIOD_SECONDS * 1_000_000_000;
            let weights = Vec::from_iter((0..100_000).map(|step| weight(start + step * 30_000, nanoseconds)));
            assert!(weights[..ALLOWANCE as usize].iter().all(|weight| *weight == Some(1)));
            assert!(weights.iter().flatten().sum::<u64>().abs_diff(100_000) < 5_000);
            assert_eq!(weights.contains(&None), nanoseconds < LONG_NANOSECONDS);
        }
    }
}
