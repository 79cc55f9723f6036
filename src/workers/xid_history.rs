//! Samples of the next transaction ID over time. They relate a replication slot's age in transactions to an age in
//! hours.

use super::clock;
use crate::pg::server::shmem::Area;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

const SAMPLES: usize = 32;
/// Samples within the time that is asked for.
const SAMPLES_PER_INTERVAL: u32 = 16;

#[derive(Default)]
struct Sample {
    at: AtomicI64,
    xid: AtomicU64,
}

/// Transaction ids of earlier times.
pub static AREA: Area<XidHistory> = Area::new(c"orochi transaction history");

/// A ring buffer of samples, which only the launcher writes.
#[derive(Default)]
pub struct XidHistory {
    samples: [Sample; SAMPLES],
    next: AtomicU64,
}

impl XidHistory {
    /// Records the next transaction ID, unless the last sample is recent relative to `span`.
    fn note(&self, now: i64, xid: u64, span: Duration) {
        let next = self.next.load(Ordering::Acquire);
        let last = next.checked_sub(1).map(|last| self.samples[last as usize % SAMPLES].at.load(Ordering::Relaxed));
        if last.is_some_and(|last| clock::between(last, now) < span / SAMPLES_PER_INTERVAL) {
            return;
        }
        let sample = &self.samples[next as usize % SAMPLES];
        sample.at.store(0, Ordering::Release);
        sample.xid.store(xid, Ordering::Release);
        sample.at.store(now, Ordering::Release);
        self.next.store(next + 1, Ordering::Release);
    }

    /// The next transaction id at a time, or somewhat earlier.
    fn at(&self, time: i64) -> Option<u64> {
        let before = self.samples.iter().filter_map(|sample| {
            let (at, xid) = (sample.at.load(Ordering::Acquire), sample.xid.load(Ordering::Acquire));
            (at != 0 && at <= time && sample.at.load(Ordering::Acquire) == at).then_some((at, xid))
        });
        before.max().map(|(_, xid)| xid)
    }
}

/// Notes the next transaction id now and then. `span` is how far back will be asked.
pub fn note(xid: u64, span: Duration) {
    if let Some(history) = AREA.get() {
        history.note(clock::now(), xid, span);
    }
}

/// The next transaction ID as of `span` ago; `None` without a sample from then.
pub fn before(span: Duration) -> Option<u64> {
    AREA.get()?.at(clock::now() - clock::micros(span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_sample_before_counts() {
        let (history, span) = (XidHistory::default(), Duration::from_micros(160));
        assert_eq!(history.at(i64::MAX), None);
        for step in 1..=100 {
            history.note(step * 5, step as u64, span);
        }
        assert_eq!((history.at(499), history.at(340), history.at(5)), (Some(99), Some(67), None));
    }
}
