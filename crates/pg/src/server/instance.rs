//! Server-wide state of the running instance.

use super::replication::Lsn;
use crate::pg_sys::{self, Oid};

/// The postmaster's process ID and start time, which differ after every restart.
pub fn id() -> (i32, i64) {
    // SAFETY: both are set before any backend starts.
    unsafe { (pg_sys::PostmasterPid, pg_sys::PgStartTime) }
}

/// The number of connections to all databases, including those that are logging in.
pub fn connection_count() -> i32 {
    // SAFETY: counts the process array under its lock; the invalid OID means all databases.
    unsafe { pg_sys::CountDBConnections(Oid::INVALID) }
}

/// How far the synchronous standbys have flushed this server's WAL.
pub fn standby_flush_lsn() -> Lsn {
    // SAFETY: the structure is in shared memory from startup. The aligned 64-bit word is read in one access, and only grows.
    unsafe { (&raw const (*pg_sys::WalSndCtl).lsn[pg_sys::SYNC_REP_WAIT_FLUSH as usize]).read_volatile() }
}
