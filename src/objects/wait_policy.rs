//! Which processes may wait for the object store, so that an outage delays only the work that needs it.

use crate::pg::server::process;
use crate::workers::{self, detached};
use std::sync::OnceLock;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WaitPolicy {
    /// Maintenance workers: scheduling, compaction and deadlock detection would all wait with them.
    Never,
    /// Processes that occupy one of a few slots, and whose work is retried. They give up after `orochi.s3_outage_timeout`.
    UntilOutage,
    /// Sessions, pipelines and shard moves, which only the timeouts of their requests limit.
    UntilTimeout,
}

impl WaitPolicy {
    /// Parallel workers and background tasks have the policy of the process that waits for them.
    pub fn current() -> Self {
        static POLICY: OnceLock<WaitPolicy> = OnceLock::new();
        *POLICY.get_or_init(|| match process::background_worker_kind(process::leader_pid()).as_deref() {
            Some(workers::MAINTENANCE_KIND) => Self::Never,
            Some(workers::JOB_KIND | detached::KIND) => Self::UntilOutage,
            _ if process::is_autovacuum_worker() => Self::UntilOutage,
            _ => Self::UntilTimeout,
        })
    }
}
