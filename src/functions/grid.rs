//! The buckets of a `time_bucket` call with known arguments, for any type of time.

use super::buckets::Buckets;
use super::clocks;
use crate::pg::types::time_zone::Zone;

pub struct Grid {
    pub buckets: Buckets,
    pub zone: Option<Zone>,
}

impl Grid {
    /// The start of the bucket that contains a tick; `None` on overflow.
    pub fn floor(&self, tick: i64) -> Option<i64> {
        let Some(zone) = &self.zone else { return self.buckets.first(tick) };
        let length = self.buckets.length().unwrap_or(i64::MAX);
        clocks::begin(tick, length, |local| self.buckets.first(local), |moment| zone.offset(moment))
    }

    /// The start of the bucket after the one that starts at `bucket`, unless it is later than `last`.
    ///
    /// Months and daylight saving make lengths vary, so this searches with [`Self::floor`] and cannot disagree with it.
    pub fn next(&self, bucket: i64, last: i64) -> Option<i64> {
        let (mut probe, mut step, mut next) = (bucket, self.buckets.max_length(), bucket);
        while next <= bucket {
            if probe >= last {
                return None;
            }
            (probe, step) = (probe.saturating_add(step).min(last), step.saturating_mul(2));
            next = self.floor(probe)?;
        }
        while let Some(earlier) = self.floor(next - 1).filter(|earlier| (bucket + 1..next).contains(earlier)) {
            next = earlier;
        }
        Some(next)
    }
}
