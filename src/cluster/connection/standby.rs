//! Waiting until this node's WAL would survive a failover, before telling another node what depends on it.

use crate::cluster::fence;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::server::process;
use crate::pg::server::replication::{self, Lsn};
use pgrx::PgSqlErrorCode;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Recovery retries, and has other nodes to ask meanwhile.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(500);

fn standby_flush_lsn() -> Lsn {
    // SAFETY: the structure is in shared memory from startup. The aligned 64-bit word is read in one access, and only grows.
    unsafe { (&raw const (*pg_sys::WalSndCtl).lsn[pg_sys::SYNC_REP_WAIT_FLUSH as usize]).read_volatile() }
}

/// Waits until WAL up to `lsn` is flushed here and on the synchronous standby, whatever `synchronous_commit` says. Can be cancelled.
pub fn await_flush(lsn: Lsn, deadline: Option<Instant>) -> Result<(), OrochiError> {
    if lsn > replication::position() {
        replication::flush_wal();
    }
    let lsn = lsn.min(replication::position());
    while standby_flush_lsn() < lsn && replication::commits_wait() {
        if deadline.is_some_and(|deadline| deadline < Instant::now()) {
            return Err(OrochiError::NotDone {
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
