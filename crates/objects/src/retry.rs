//! The retry policy for failed requests.

use super::fault::Fault;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// Retries after failures other than throttling and server errors. A wrong address or certificate should fail in seconds.
const MAX_CONNECTION_RETRIES: u32 = 5;

/// Exponential backoff with jitter.
pub struct Backoff {
    timeout: Duration,
    first_failure: Option<Instant>,
    failures: u32,
    connection_failures: u32,
}

impl Backoff {
    /// `timeout` counts from the first failure.
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, first_failure: None, failures: 0, connection_failures: 0 }
    }

    /// The delay before the next attempt, or `None` to give up.
    pub fn after(&mut self, fault: &Fault) -> Option<Duration> {
        let elapsed = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        let delay = (FIRST_DELAY * (1 << self.failures.min(8))).min(MAX_DELAY);
        self.failures += 1;
        self.connection_failures += u32::from(!matches!(fault, Fault::Unavailable { .. }));
        let percent = 50 + (RandomState::new().hash_one(self.failures) % 50) as u32;
        (fault.is_transient() && elapsed < self.timeout && self.connection_failures <= MAX_CONNECTION_RETRIES)
            .then(|| delay * percent / 100)
    }
}
