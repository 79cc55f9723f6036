//! The test behind `orochi.health()`: lists the bucket, then writes, reads and deletes an object unless the bucket is read-only.

use super::client::Bucket;
use super::fault::Fault;
use bytes::Bytes;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

pub const WRITE_STEP: &str = "write a test object";
/// Anyone can call `health()`, so a result is reused for this long.
const RESULT_LIFETIME: Duration = Duration::from_secs(3);
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_TIMEOUT: Duration = Duration::from_millis(500);

/// The step that failed, and why.
pub type Outcome = Result<(), (String, Fault)>;

pub(crate) struct SelfTest {
    /// Differs between servers that share the bucket, but not between runs: objects must not pile up where deletion fails.
    key: String,
    last: Option<(Instant, Outcome)>,
}

impl SelfTest {
    pub fn new() -> Self {
        Self { key: format!("orochi/health/{}", nonce()), last: None }
    }

    pub async fn outcome(&mut self, bucket: &Bucket) -> Outcome {
        if let Some((_, outcome)) = self.last.as_ref().filter(|(at, _)| at.elapsed() < RESULT_LIFETIME) {
            return outcome.clone();
        }
        let outcome = self.run(&bucket.with_retry_limit(RETRY_TIMEOUT)).await;
        self.last = Some((Instant::now(), outcome.clone()));
        outcome
    }

    async fn run(&self, bucket: &Bucket) -> Outcome {
        let (key, content) = (&self.key, Bytes::from(nonce()));
        step("list the bucket", bucket.probe()).await?;
        if bucket.is_read_only() {
            return Ok(());
        }
        step(WRITE_STEP, bucket.put(key, content.clone())).await?;
        let compare = async {
            let is_same = bucket.get(key, None, None).await? == content;
            if is_same { Ok(()) } else { Err(Fault::ChecksumMismatch { key: bucket.full_key(key) }) }
        };
        let read = step("read a test object", compare).await;
        read.and(step("delete a test object", bucket.delete(key)).await)
    }
}

async fn step(name: &str, request: impl Future<Output = Result<(), Fault>>) -> Outcome {
    let result = tokio::time::timeout(STEP_TIMEOUT, Box::pin(request)).await;
    result.unwrap_or_else(|_| Err(Fault::timeout(STEP_TIMEOUT))).map_err(|fault| (name.to_owned(), fault))
}

pub(crate) fn nonce() -> String {
    // A forked process inherits the postmaster's hash keys.
    format!("{:016x}", RandomState::new().hash_one(Instant::now()))
}
