//! How long a session keeps its connections while others wait.
//!
//! A busy session first does enough work to amortize what it cost to get them. Work is measured as CPU time on the coordinator.

use std::time::{Duration, Instant};

/// The work that amortizes new participants. No turn requires more.
pub const NEW_BACKEND: Duration = Duration::from_millis(60);
/// The same for a participant that has to plan its statements again.
pub const REPLANNING: Duration = Duration::from_millis(10);
/// The same for a handover, relative to the CPU time that the receiving session has spent on it.
pub const HANDOVER_FACTOR: u32 = 15;
const MIN_WORK: Duration = Duration::from_millis(2);
/// Unless its work is done, a turn lasts at least this long. On a busy machine, a shorter pause does not show that a client is idle.
const MIN_TURN: Duration = Duration::from_millis(100);
const MAX_TURN: Duration = Duration::from_secs(3);
/// A session that mostly waits keeps its connections for this many times its work.
const MAX_STRETCH: u32 = 100;
/// A session that uses its connections for less than one part in so many is not busy.
const IDLE_RATIO: u32 = 10;

#[derive(Clone, Copy)]
pub struct Turn {
    began: Instant,
    cpu_before: Duration,
    work: Duration,
    /// Time in finished transactions that used other nodes.
    busy: Duration,
    /// When the last of them began or ended.
    changed: Instant,
}

impl Turn {
    pub fn begin() -> Self {
        let now = Instant::now();
        Self { began: now, cpu_before: cpu_time(), work: MIN_WORK, busy: Duration::ZERO, changed: now }
    }

    pub fn with_more_work(self, work: Duration) -> Self {
        Self { work: (self.work + work).min(NEW_BACKEND), ..self }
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
        let is_overdue = age > MAX_TURN.min(self.work * MAX_STRETCH);
        age > MIN_TURN && (is_urgent || is_idle || is_overdue) || cpu_time() > self.cpu_before + self.work
    }
}

pub fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: writes to a local.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
