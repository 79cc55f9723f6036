//! How long a session keeps its connections while others wait.
//!
//! Handing them over starts a backend on each node, which costs as much as a hundred short transactions. So a busy session first does enough work to pay for that.

use std::time::{Duration, Instant};

const MIN_TURN: Duration = Duration::from_millis(100);
const MAX_TURN: Duration = Duration::from_secs(3);
/// The CPU time on the coordinator that pays for a handover.
const MIN_WORK: Duration = Duration::from_millis(60);
/// A session that uses its connections for less than one part in so many is not busy.
const IDLE_RATIO: u32 = 10;

#[derive(Clone, Copy)]
pub struct Turn {
    began: Instant,
    cpu_before: Duration,
    /// Time in finished transactions that used other nodes.
    busy: Duration,
    /// When the last of them began or ended.
    changed: Instant,
}

impl Turn {
    pub fn begin() -> Self {
        let now = Instant::now();
        Self { began: now, cpu_before: cpu_time(), busy: Duration::ZERO, changed: now }
    }

    pub fn with_transaction_begun(self) -> Self {
        Self { changed: Instant::now(), ..self }
    }

    pub fn with_transaction_ended(self) -> Self {
        let now = Instant::now();
        Self { busy: self.busy + (now - self.changed), changed: now, ..self }
    }

    /// Between transactions.
    pub fn is_over(self, is_urgent: bool) -> bool {
        let age = self.began.elapsed();
        let is_idle = self.busy * IDLE_RATIO < age || self.changed.elapsed() > MIN_TURN;
        age > MIN_TURN && (is_urgent || is_idle || age > MAX_TURN || cpu_time() > self.cpu_before + MIN_WORK)
    }
}

fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: writes to a local.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
