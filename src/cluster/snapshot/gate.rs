//! Tracks distributed transactions that may be committed on some nodes but not yet on others.
//!
//! A participant holds a lock, the *mark*, from before PREPARE until it has committed. Prepared transactions keep this
//! lock across a crash. No one waits on the lock itself: a reader only checks whether it is held. A counter of
//! acquisitions shows whether it was taken while the reader took its snapshot.

use crate::cluster::fence;
use crate::pg::LockMode;
use crate::pg::compat::locks;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::shmem::Area;
use crate::pg::server::{database, process};
use crate::pg::storage::locks::Lock;
use crate::workers;
use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

/// How long a commit yields to readers, and how recently these must have arrived.
const READER_PRIORITY_MICROS: i64 = 20_000;
/// How long a query waits for in-doubt transactions beyond `orochi.failover_timeout`.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Between checks of the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Distinguishes the lock from users' advisory locks, whose class is 1 or 2.
const CLASS: u16 = 79;

/// The shared part.
pub static AREA: Area<Gate> = Area::new(c"orochi gate");

/// What the server's processes share.
#[derive(Default)]
pub struct Gate {
    /// How many marks have been set.
    marks: AtomicU64,
    /// How many sessions want to take snapshots.
    readers: AtomicU32,
    /// When the latest reader arrived, in microseconds of the workers' clock.
    requested_at: AtomicI64,
}

thread_local! {
    /// This session is one of the readers.
    static IS_READER: Cell<bool> = const { Cell::new(false) };
}

/// Marks this node's part of a distributed transaction until it ends. Must precede the commit decision.
pub fn mark() {
    Lock::advisory(CLASS).acquire(LockMode::RowExclusive);
    // The counter advances after the lock is taken, and before the transaction becomes visible anywhere.
    if let Some(gate) = AREA.get() {
        gate.marks.fetch_add(1, SeqCst);
    }
}

/// How many marks have been set since the server started.
pub fn marks() -> u64 {
    AREA.get().map_or(0, |gate| gate.marks.load(SeqCst))
}

/// Whether any transaction is marked now.
pub fn is_marked() -> bool {
    !holders(database::current()).is_empty()
}

/// The marked transactions.
pub fn holders(database: Oid) -> Vec<locks::Holder> {
    Lock::advisory(CLASS).in_database(database).writers()
}

/// When a wait for in-doubt transactions that begins now fails with [`in_doubt`].
pub fn deadline() -> Instant {
    Instant::now() + fence::settings::failover_timeout() + RECOVERY_TIMEOUT
}

pub fn in_doubt() -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not take a consistent snapshot due to an in-doubt distributed transaction".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "The transaction is in doubt because a node or its synchronous standby is unreachable.".into(),
        hint: Some(
            "Find the node with orochi.health() and retry when it is reachable, or turn off orochi.consistent_reads.",
        ),
    }
}

/// Waits until no transaction is marked here. Returns the counter from before the successful check.
pub fn wait_for_marks() -> Result<u64, OrochiError> {
    if let Some(gate) = AREA.get() {
        gate.requested_at.store(workers::now(), SeqCst);
        if !IS_READER.replace(true) {
            gate.readers.fetch_add(1, SeqCst);
        }
    }
    let deadline = deadline();
    loop {
        let before = marks();
        if !is_marked() {
            return Ok(before);
        }
        if Instant::now() > deadline {
            return Err(in_doubt());
        }
        process::wait(POLL_INTERVAL);
    }
}

/// Waits for the transactions that are marked now. Later ones cannot prolong it.
pub fn wait_for_current_marks() -> Result<(), OrochiError> {
    let (mut pending, deadline) = (holders(database::current()), deadline());
    while !pending.is_empty() {
        if Instant::now() > deadline {
            return Err(in_doubt());
        }
        process::wait(POLL_INTERVAL);
        let marked = holders(database::current());
        pending.retain(|holder| marked.contains(holder));
    }
    Ok(())
}

/// Whether this session is one of the readers.
pub fn is_reader() -> bool {
    IS_READER.get()
}

/// The session has its snapshots, or has given up.
pub fn leave() {
    if let Some(gate) = AREA.get().filter(|_| IS_READER.replace(false)) {
        gate.readers.fetch_sub(1, SeqCst);
    }
}

/// Yields to sessions that are taking snapshots, before a transaction is marked anywhere. This saves them retries, and
/// is not needed for correctness.
pub fn yield_to_readers() {
    let Some(gate) = AREA.get() else { return };
    let deadline = workers::now() + READER_PRIORITY_MICROS;
    while gate.readers.load(SeqCst) > 0 {
        let now = workers::now();
        if now > deadline || now - gate.requested_at.load(SeqCst) > READER_PRIORITY_MICROS {
            return;
        }
        process::wait(POLL_INTERVAL);
    }
}
