//! Which distributed transactions may be committed on one node and not yet on another.
//!
//! From before a node prepares its part of a transaction until it has committed it, that part holds a lock, the mark. It is one that prepared transactions
//! keep, also when the server is killed and starts again. Nobody waits for the lock: who takes a snapshot looks whether anybody holds it. How often it has been
//! taken is counted, so that it can be told afterwards whether anybody has meanwhile.

use crate::pg::error::OrochiError;
use crate::pg::server::process;
use crate::pg::server::shmem::Area;
use crate::workers;
use pgrx::{PgSqlErrorCode, pg_sys};
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Commits let readers go first for so long, in microseconds; and only for those who came as recently.
const COURTESY: i64 = 20_000;
/// A transaction is committed on all nodes within milliseconds, unless one of them has crashed. Then that takes as long as that node is away.
const PATIENCE: Duration = Duration::from_secs(8);
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(1);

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
    static ASKS: Cell<bool> = const { Cell::new(false) };
}

fn tag() -> pg_sys::LOCKTAG {
    pg_sys::LOCKTAG {
        // SAFETY: a plain variable of this process.
        locktag_field1: unsafe { pg_sys::MyDatabaseId }.to_u32(),
        locktag_field4: CLASS,
        locktag_type: pg_sys::LockTagType::LOCKTAG_ADVISORY as u8,
        locktag_lockmethodid: pg_sys::USER_LOCKMETHOD as u8,
        ..Default::default()
    }
}

/// Marks this node's part of a distributed transaction, until it has ended. Before anybody can decide that it is committed.
pub fn mark() {
    // SAFETY: within a transaction; nobody holds a mode of this lock that conflicts.
    unsafe { pg_sys::LockAcquire(&tag(), pg_sys::RowExclusiveLock as pg_sys::LOCKMODE, false, false) };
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
    let mut count = 0;
    // SAFETY: the result is ours to free.
    unsafe {
        let holders = pg_sys::GetLockConflicts(&tag(), pg_sys::ShareLock as pg_sys::LOCKMODE, &mut count);
        pg_sys::pfree(holders.cast());
    }
    count > 0
}

/// Waits until no transaction is marked here, and returns how many had been before that was so.
pub fn wait_for_marks() -> Result<u64, OrochiError> {
    if let Some(gate) = AREA.get() {
        gate.asked_at.store(workers::now(), SeqCst);
        if !ASKS.replace(true) {
            gate.readers.fetch_add(1, SeqCst);
        }
    }
    let deadline = Instant::now() + PATIENCE;
    loop {
        let before = marks();
        if !is_marked() {
            return Ok(before);
        }
        if Instant::now() > deadline {
            return Err(OrochiError::NotDone {
                what: "could not read a distributed transaction as a whole".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
                detail:
                    "It is not known yet whether it was committed, for a node that took part in it does not answer."
                        .into(),
                hint: Some(
                    "orochi.health() names the node. Repeat the query when it is back, or turn off orochi.consistent_reads.",
                ),
            });
        }
        process::wait(PAUSE);
    }
}

/// Whether this session is one of the readers.
pub fn is_asking() -> bool {
    ASKS.get()
}

/// The session has its snapshots, or has given up.
pub fn leave() {
    if let Some(gate) = AREA.get().filter(|_| ASKS.replace(false)) {
        gate.readers.fetch_sub(1, SeqCst);
    }
}

/// Called before a distributed transaction is marked anywhere: lets those go first who want to take snapshots. That saves them further attempts; it is not
/// what makes them right.
pub fn let_readers_go_first() {
    let Some(gate) = AREA.get() else { return };
    let deadline = workers::now() + COURTESY;
    while gate.readers.load(SeqCst) > 0 {
        let now = workers::now();
        if now > deadline || now - gate.asked_at.load(SeqCst) > COURTESY {
            return;
        }
        process::wait(PAUSE);
    }
}
