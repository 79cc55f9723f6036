//! Snapshots before cluster version 3, which only a rolling upgrade needs. They see distributed transactions atomically, but not in order.
//!
//! A participant holds a lock, the *mark*, from before PREPARE until it has committed. Each node waits until no transaction is marked, and takes
//! its snapshot. It then reports whether any was marked since, in which case the coordinator retries.

use super::reader::{deadline, in_doubt};
use super::running;
use crate::cluster::transaction::commit_order::MARK_CLASS;
use crate::cluster::transport::Link;
use crate::pg::LockMode;
use crate::pg::error::OrochiError;
use crate::pg::server::process;
use crate::pg::server::shmem::Area;
use crate::pg::storage::locks::Lock;
use crate::workers;
use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

/// How long a commit yields to readers, and how recently these must have arrived.
const READER_PRIORITY_MICROS: i64 = 20_000;
/// How long a coordinator retries.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// Between checks of the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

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
    Lock::advisory(MARK_CLASS).acquire(LockMode::RowExclusive);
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
    !Lock::advisory(MARK_CLASS).writers().is_empty()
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

pub fn take_statement(number: i64) -> String {
    let in_use = Vec::from_iter(running::numbers().iter().map(i64::to_string)).join(",");
    format!("SELECT orochi_internal.take_snapshot({number}, '{{{in_use}}}')")
}

pub fn use_statement(number: i64) -> String {
    format!("SELECT orochi_internal.use_snapshot({number})")
}

/// Takes a consistent snapshot on all nodes. `here` takes the local one, and `forget` releases it before a retry.
pub fn synchronize<T>(
    links: &[Rc<Link>],
    number: i64,
    here: impl Fn() -> Result<T, OrochiError>,
    forget: impl Fn(T),
) -> Result<T, OrochiError> {
    let (take, check) = (take_statement(number), use_statement(number));
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    loop {
        links.iter().try_for_each(|link| link.start_reading(&take))?;
        let before = wait_for_marks()?;
        let snapshot = here()?;
        links.iter().try_for_each(|link| link.end().map(drop))?;
        links.iter().try_for_each(|link| link.start_reading(&check))?;
        let mut is_consistent = before == marks();
        for link in links {
            let answer = link.end()?;
            is_consistent &= answer.is_some_and(|answer| answer.value(0, 0) == Some(c"t"));
        }
        if is_consistent {
            leave();
            return Ok(snapshot);
        }
        forget(snapshot);
        if Instant::now() > deadline {
            return Err(OrochiError::OperationFailed {
                what: "timed out taking a consistent snapshot across nodes".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
                detail: "Distributed transactions committed during every attempt.".into(),
                hint: Some("Retry the query, or turn off orochi.consistent_reads."),
            });
        }
    }
}
