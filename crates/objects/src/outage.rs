//! Outage detection: tells a slow request from an object store that is down, by repeating the self-test until it passes.

use super::fault::Fault;
use super::self_test::Outcome;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const RETEST_DELAY: Duration = Duration::from_millis(500);
/// Slow transfers to a working object store cause at most one test in this time.
const COOLDOWN: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
pub struct Outage {
    /// Since the start of the first failed test.
    pub duration: Duration,
    /// The step at which the latest test failed.
    pub step: String,
    pub fault: Fault,
}

#[derive(Default)]
pub(crate) struct Detector {
    is_running: AtomicBool,
    failure: Mutex<Option<(Instant, (String, Fault))>>,
}

impl Detector {
    pub fn outage(&self) -> Option<Outage> {
        let (since, (step, fault)) = self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        Some(Outage { duration: since.elapsed(), step, fault })
    }

    /// Tests until the object store answers. Returns at once if another task is doing so.
    pub async fn investigate<F: Future<Output = Outcome>>(&self, test: impl Fn() -> F) {
        if self.is_running.swap(true, Ordering::Relaxed) {
            return;
        }
        let since = Instant::now();
        let publish = |failure| *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = failure;
        while let Some(failure) = test().await.err().filter(|(_, fault)| fault.is_transient()) {
            publish(Some((since, failure)));
            sleep(RETEST_DELAY).await;
        }
        publish(None);
        sleep(COOLDOWN).await;
        self.is_running.store(false, Ordering::Relaxed);
    }
}
