//! Tracks distributed transactions that may be committed on some nodes but not yet on others.
//!
//! A participant holds a lock, the *mark*, from before PREPARE until it has committed. Prepared transactions keep this
//! lock across a crash. No one waits on the lock itself: a reader only checks whether it is held. A counter of
//! acquisitions shows whether it was taken while the reader took its snapshot.

use crate::cluster::fence;
use crate::pg::compat::locks;
use crate::pg::error::OrochiError;
use crate::pg::server::shmem::Area;
use crate::pg::server::{database, process};
use crate::pg::{LockMode, pg_sys};
use crate::workers;
use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Commits let readers go first for so long, in microseconds; and only for those who came as recently.
const READER_PRIORITY_MICROS: i64 = 20_000;
/// How long a query waits for in-doubt transactions beyond `orochi.failover_timeout`.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Tells the lock from those that users take with the functions for advisory locks, which have 1 or 2 here.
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
    /// When the last of them came, in microseconds of the workers' clock.
    asked_at: AtomicI64,
}

thread_local! {
    /// This session is one of the readers.
    static IS_READER: Cell<bool> = const { Cell::new(false) };
}

fn tag(database: pg_sys::Oid) -> pg_sys::LOCKTAG {
    pg_sys::LOCKTAG {
        locktag_field1: database.to_u32(),
        locktag_field4: CLASS,
        locktag_type: pg_sys::LockTagType::LOCKTAG_ADVISORY as u8,
        locktag_lockmethodid: pg_sys::USER_LOCKMETHOD as u8,
        ..Default::default()
    }
}

/// Marks this node's part of a distributed transaction, until it has ended. Before anybody can decide that it is committed.
pub fn mark() {
    // SAFETY: within a transaction; nobody holds a mode of this lock that conflicts.
    unsafe { pg_sys::LockAcquire(&tag(database::current()), LockMode::RowExclusive.raw(), false, false) };
    // After the lock is there, and before anybody can see what it stands for.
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
pub fn holders(database: pg_sys::Oid) -> Vec<locks::Holder> {
    locks::writers(&tag(database))
}

/// When a wait for in-doubt transactions that begins now fails with [`in_doubt`].
pub fn deadline() -> Instant {
    Instant::now() + fence::settings::failover_timeout() + RECOVERY_TIMEOUT
}

pub fn in_doubt() -> OrochiError {
    OrochiError::NotDone {
        what: "could not take a consistent snapshot due to an in-doubt distributed transaction".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "The transaction is in doubt because a node or its synchronous standby is unreachable.".into(),
        hint: Some(
            "Find the node with orochi.health() and retry when it is reachable, or turn off orochi.consistent_reads.",
        ),
    }
}

/// Waits until no transaction is marked here, and returns how many had been before that was so.
pub fn wait_for_marks() -> Result<u64, OrochiError> {
    if let Some(gate) = AREA.get() {
        gate.asked_at.store(workers::now(), SeqCst);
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
pub fn is_asking() -> bool {
    IS_READER.get()
}

/// The session has its snapshots, or has given up.
pub fn leave() {
    if let Some(gate) = AREA.get().filter(|_| IS_READER.replace(false)) {
        gate.readers.fetch_sub(1, SeqCst);
    }
}

/// Called before a distributed transaction is marked anywhere: lets those go first who want to take snapshots. That saves them further attempts; it is not
/// what makes them right.
pub fn let_readers_go_first() {
    let Some(gate) = AREA.get() else { return };
    let deadline = workers::now() + READER_PRIORITY_MICROS;
    while gate.readers.load(SeqCst) > 0 {
        let now = workers::now();
        if now > deadline || now - gate.asked_at.load(SeqCst) > READER_PRIORITY_MICROS {
            return;
        }
        process::wait(POLL_INTERVAL);
    }
}
