//! Backing off when a file or a whole worker runs out of memory.
//!
//! A worker that exits cannot update the catalog any more. It leaves an empty file, and its successor reports the failure.

use super::settings;
use super::source::Trouble;
use crate::pg::pg_sys::Oid;
use std::fs::{self, File};
use std::io;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Relative to the data directory, in a folder that base backups omit.
static MARKER_PATH: OnceLock<String> = OnceLock::new();

/// Ends after [`RETRY_DELAY`], or when the reader's memory limit changes.
#[derive(Clone, Copy)]
pub struct Backoff {
    until: Instant,
    limit: usize,
}

impl Backoff {
    fn new(delay: Duration) -> Self {
        Self { until: Instant::now() + delay, limit: settings::reader_memory() }
    }

    /// `None` unless the error is a lack of memory.
    pub fn after(error: &io::Error) -> Option<Self> {
        (error.kind() == io::ErrorKind::OutOfMemory).then(|| Self::new(RETRY_DELAY))
    }

    /// `None` unless the previous worker has just run out of memory. Called once, when a worker starts.
    pub fn inherit(database: Oid, pipeline: i64) -> Option<Self> {
        let path = MARKER_PATH.get_or_init(|| format!("pg_stat_tmp/orochi.oom.{}.{pipeline}", database.to_u32()));
        let age = fs::metadata(path).ok()?.modified().ok()?.elapsed().unwrap_or_default();
        fs::remove_file(path).ok();
        RETRY_DELAY.checked_sub(age).map(Self::new)
    }

    pub fn is_over(self) -> bool {
        Instant::now() >= self.until || settings::reader_memory() != self.limit
    }
}

/// Tells the next worker why this one exits. Allocates nothing, since the path is short.
pub fn leave_marker() {
    if let Some(path) = MARKER_PATH.get() {
        File::create(path).ok();
    }
}

pub fn trouble() -> Trouble {
    Trouble::failing(format!(
        "out of memory: the worker exited because the operating system refused an allocation, and retries every {} seconds. Raise the server's memory limit",
        RETRY_DELAY.as_secs()
    ))
}
