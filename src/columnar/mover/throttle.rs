//! Rate limiting for periodic checks whose cost grows with the data.

use std::time::{Duration, Instant};

/// The pause relative to a check's duration, which limits checks to 5% of a CPU.
const PAUSE_FACTOR: u32 = 19;
/// A shorter check needs no pause.
const SHORT: Duration = Duration::from_millis(50);
/// The longest pause.
const LONGEST: Duration = Duration::from_secs(60);

/// Paces one check, which may take several steps.
#[derive(Clone, Copy, Default)]
pub struct Throttle {
    spent: Duration,
    until: Option<Instant>,
}

impl Throttle {
    /// Whether the check may start or continue.
    pub fn due(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() >= until)
    }

    /// The end of the pause, if there is one.
    pub fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Runs and times one step of the check.
    pub fn measure_step<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = work();
        self.spent += started.elapsed();
        result
    }

    /// Discards the time spent since the last pause.
    pub fn forget(&mut self) {
        self.spent = Duration::ZERO;
    }

    /// Ends the check, and pauses for at least `least`.
    pub fn pause(&mut self, least: Duration) {
        let pause = pause_after(std::mem::take(&mut self.spent)).max(least);
        self.until = (!pause.is_zero()).then(|| Instant::now() + pause);
    }
}

fn pause_after(spent: Duration) -> Duration {
    if spent < SHORT { Duration::ZERO } else { (spent * PAUSE_FACTOR).min(LONGEST) }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn pauses_are_proportional_and_bounded() {
        assert_eq!(pause_after(Duration::from_millis(49)), Duration::ZERO);
        assert_eq!(pause_after(Duration::from_millis(100)), Duration::from_millis(1900));
        assert_eq!(pause_after(Duration::from_secs(1000)), LONGEST);
    }

    #[test]
    fn short_checks_are_always_due() {
        let mut pace = Throttle::default();
        assert!(pace.due());
        assert_eq!(pace.measure_step(|| 7), 7);
        pace.pause(Duration::ZERO);
        assert!(pace.due());
        pace.spent = Duration::from_secs(1);
        pace.pause(Duration::ZERO);
        assert!(!pace.due() && pace.spent.is_zero());
    }
}
