//! Waiting until this node's WAL would survive a failover, before telling another node what depends on it.

use crate::cluster::failover::fence;
use crate::pg::error::OrochiError;
use crate::pg::server::instance;
use crate::pg::server::process;
use crate::pg::server::replication::{self, Lsn};
use pgrx::PgSqlErrorCode;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Recovery retries, and has other nodes to ask meanwhile.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits until WAL up to `lsn` is flushed here and on the synchronous standby, whatever `synchronous_commit` says. Can be cancelled.
pub fn await_flush(lsn: Lsn, deadline: Option<Instant>) -> Result<(), OrochiError> {
    if lsn > replication::position() {
        replication::flush_wal();
    }
    let lsn = lsn.min(replication::position());
    while instance::standby_flush_lsn() < lsn && replication::commits_wait() {
        if deadline.is_some_and(|deadline| deadline < Instant::now()) {
            return Err(OrochiError::OperationFailed {
                what: "the synchronous standby has not confirmed this node's WAL".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                detail: "A failover could still change the outcome of its transactions.".into(),
                hint: Some("Check orochi.replication_status()."),
            });
        }
        fence::check()?;
        process::wait(POLL_INTERVAL);
    }
    Ok(())
}

/// Succeeds once everything that has been read here is durable. After a restart, commits are visible that the standby may lack.
pub fn barrier() -> Result<(), OrochiError> {
    fence::check()?;
    await_flush(Lsn::MAX, Some(Instant::now() + BARRIER_TIMEOUT))
}
