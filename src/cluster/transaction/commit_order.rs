//! This node's [`Timeline`] in shared memory: its clock, its prepared parts and its recent commits in the distributed database.

pub use orochi_raft::commit_order::{Bounds, Cut, Part, Timestamp, Transaction};

use crate::cluster::metadata::map::{self, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::condition::Condition;
use crate::pg::server::lwlock::LwLock;
use crate::pg::server::shmem::{self, Area};
use crate::pg::server::{self, database};
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::ids::{self, Xid};
use crate::pg::transaction::snapshot::Snap;
use crate::workers;
use orochi_raft::commit_order::{Full, Host};
use pgrx::PgSqlErrorCode;
use std::cell::UnsafeCell;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

const MAX_ACTIVE: usize = 4_096;
pub type Timeline = orochi_raft::commit_order::Timeline<MAX_ACTIVE, 16_384>;

/// Phase two normally follows within milliseconds. This is less than the time after which the client is answered without it.
pub const OVERDUE: Duration = Duration::from_secs(2);
/// Each part holds an advisory lock of this class, which identifies it after a restart. Those of users have class 1 or 2.
pub const MARK_CLASS: u16 = 79;
/// The highest era that this server has used.
const ERA_FILE: &str = "orochi_cluster/era";
/// The low bits of an era count restarts. The others are a map version, which a failover raises: a standby has no current file.
const RESTART_BITS: u32 = 24;
/// Between checks for parts that have become overdue.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Shared {
    timeline: UnsafeCell<Timeline>,
    is_started: AtomicBool,
    /// All finished parts precede this ID; 0 before the first.
    finished_before: AtomicU32,
    orphan_count: AtomicU64,
    part_finished: Condition,
}

// SAFETY: the timeline is used only through `read` and `write`, which hold `LOCK`.
unsafe impl Sync for Shared {}

static AREA: Area<Shared> = Area::new(c"orochi commit order");
static LOCK: LwLock = LwLock::new(c"orochi_commit_order");

struct Server;

impl Host for Server {
    fn now(&self) -> u64 {
        workers::now().unsigned_abs().saturating_mul(1_000)
    }

    fn has_ended(&self, process: usize, xid: u32) -> bool {
        ids::running_in(process).to_u32() != xid
    }
}

pub fn register() {
    shmem::register(&AREA);
    shmem::register(&LOCK);
}

fn shared() -> &'static Shared {
    AREA.get().unwrap_or_else(|| unreachable!("cluster member without shared memory"))
}

/// `body` runs under a lock, and must not call into this module.
pub fn read<R>(body: impl FnOnce(&Timeline) -> R) -> R {
    let _lock = LOCK.shared();
    // SAFETY: the shared lock excludes `write`.
    body(unsafe { &*shared().timeline.get() })
}

fn write<R>(body: impl FnOnce(&mut Timeline) -> R) -> R {
    let _lock = LOCK.exclusive();
    // SAFETY: the exclusive lock excludes all other references.
    body(unsafe { &mut *shared().timeline.get() })
}

/// Raises nothing.
pub fn is_started() -> bool {
    AREA.get().is_some_and(|shared| shared.is_started.load(SeqCst))
}

/// Whether this is the distributed database of a primary. If so, the timeline has now been started.
pub fn is_active() -> Result<bool, OrochiError> {
    match map::current() {
        Ok(Some(map)) if !is_started() => start(map.version, database::current()).map(|()| is_started()),
        found => Ok(matches!(found, Ok(Some(_)))),
    }
}

/// Begins a new era, with the parts that have survived a restart or promotion. Recovery restores their locks only at its end.
pub fn start(map_version: u64, database: Oid) -> Result<(), OrochiError> {
    if !shmem::is_preloaded() || server::in_recovery() || database == Oid::INVALID {
        return Ok(());
    }
    let holders = Lock::advisory(MARK_CLASS).in_database(database).writers();
    let recovered =
        Vec::from_iter(holders.into_iter().filter_map(|holder| Some(other(holder.recovered_xid()?.into()))));
    write(|timeline| {
        if !is_started() {
            let stored = match fs::read(ERA_FILE) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(file_error(error)),
                bytes => bytes.unwrap_or_default().try_into().map_or(0, u64::from_le_bytes),
            };
            let era = stored.saturating_add(1).max(map_version << RESTART_BITS);
            store_era(era)?;
            timeline.start(era, &recovered, &Server).map_err(too_many)?;
            shared().orphan_count.fetch_add(recovered.len() as u64, SeqCst);
            shared().is_started.store(true, SeqCst);
        }
        Ok(())
    })
}

/// The server is leaving its cluster, whose eras mean nothing in another.
pub fn stop() {
    AREA.get().into_iter().for_each(|shared| shared.is_started.store(false, SeqCst));
}

/// Writes in place, which also works on a full disk.
fn store_era(era: u64) -> Result<(), OrochiError> {
    let store = || {
        let file = File::options().write(true).create(true).truncate(false).open(ERA_FILE)?;
        let is_new = file.metadata()?.len() == 0;
        file.write_all_at(&era.to_le_bytes(), 0)?;
        file.sync_data()?;
        let directory = std::path::Path::new(ERA_FILE).parent().filter(|_| is_new);
        directory.map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    match store() {
        // The directory is missing only on a server that has just been removed.
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file_error(error)),
        _ => Ok(()),
    }
}

fn file_error(error: io::Error) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("could not access file \"{ERA_FILE}\""),
        sqlstate: PgSqlErrorCode::ERRCODE_IO_ERROR,
        detail: format!("{error}."),
        hint: Some("Check the free space and the permissions of the data directory."),
    }
}

fn too_many(_: Full) -> OrochiError {
    OrochiError::LimitExceeded { what: format!("more than {MAX_ACTIVE} transactions are committing on this node") }
}

/// Advances the clock to a timestamp from another node.
pub fn observe(received: Timestamp) -> Result<(), OrochiError> {
    if !is_started() && !is_active()? {
        return Ok(());
    }
    write(|timeline| {
        if received.era > timeline.era() {
            store_era(received.era)?;
        }
        timeline.observe(received, &Server);
        Ok(())
    })
}

pub fn tick() -> Timestamp {
    write(|timeline| timeline.tick(&Server))
}

/// A timestamp that no commit which is visible here exceeds. Raises nothing.
pub fn latest() -> Timestamp {
    if is_started() { read(|timeline| timeline.latest(&Server)).unwrap_or_else(tick) } else { Timestamp::default() }
}

fn own(xid: Xid) -> Transaction {
    Transaction { xid: xid.to_u32(), last_xid: Xid::last_child().unwrap_or(xid).to_u32() }
}

/// A prepared transaction whose subtransactions are unknown.
fn other(xid: Xid) -> Transaction {
    Transaction { xid: xid.to_u32(), last_xid: Xid::next_unassigned().previous().to_u32() }
}

/// The current transaction is about to commit.
pub fn begin_commit(xid: Xid) -> Result<(), OrochiError> {
    let (transaction, process) = (own(xid), ids::process_number());
    write(|timeline| timeline.begin_commit(transaction, process)).map_err(too_many)
}

/// The timestamp of a transaction that has committed here without PREPARE. Raises nothing.
pub fn bounds_of(xid: Xid) -> Bounds {
    write(|timeline| timeline.bounds_of(xid.to_u32(), &Server))
}

/// The current transaction is about to prepare for a coordinator.
pub fn prepare(xid: Xid, coordinator: NodeId) -> Result<(), OrochiError> {
    let transaction = own(xid);
    write(|timeline| timeline.prepare(transaction, Some(coordinator), &Server)).map_err(too_many)
}

/// Makes a prepared transaction a part. False if it is one already.
pub fn adopt(xid: Xid) -> Result<bool, OrochiError> {
    let transaction = other(xid);
    write(|timeline| match timeline.parts().iter().any(|part| part.transaction.xid == transaction.xid) {
        true => Ok(false),
        false => timeline.prepare(transaction, None, &Server).map(|()| true).map_err(too_many),
    })
}

/// A part is about to commit.
pub fn decide(xid: Xid, bounds: Bounds) -> Result<(), OrochiError> {
    observe(bounds.latest).map(|()| write(|timeline| timeline.decide(xid.to_u32(), bounds, &Server)))
}

/// A part has committed or rolled back. Raises nothing.
pub fn finish(xid: Xid) {
    write(|timeline| {
        timeline.finish(xid.to_u32());
        shared().finished_before.store(Xid::next_unassigned().to_u32(), SeqCst);
    });
    shared().part_finished.broadcast();
}

/// Undoes [`prepare`] or [`adopt`]. Raises nothing.
pub fn withdraw(xid: Xid) {
    write(|timeline| timeline.withdraw(xid.to_u32()));
    shared().part_finished.broadcast();
}

/// Whether an ordinary snapshot certainly misses no part, and so is a prefix of the commit order.
pub fn is_prefix(snapshot: Snap) -> bool {
    read(|timeline| timeline.parts().is_empty())
        && Xid::from(shared().finished_before.load(SeqCst)).valid().is_none_or(|xid| !snapshot.is_older_than(xid))
}

pub fn is_overdue(part: &Part) -> bool {
    Server.now().saturating_sub(part.since) > OVERDUE.as_nanos() as u64
}

/// Calls `check` with the parts whenever one may have ended or become overdue, until it has a result.
pub fn wait_for<R>(mut check: impl FnMut(&[Part]) -> Option<R>) -> R {
    shared().part_finished.wait_for(POLL_INTERVAL, || read(|timeline| check(timeline.parts())))
}

/// Leaves parts to recovery. Raises nothing.
pub fn orphan(matches: impl Fn(&Part) -> bool) {
    write(|timeline| {
        for part in timeline.parts_mut().iter_mut().filter(|part| !part.is_orphan && matches(part)) {
            part.is_orphan = true;
            shared().orphan_count.fetch_add(1, SeqCst);
        }
    });
}

/// Grows with each new orphan.
pub fn orphan_count() -> u64 {
    shared().orphan_count.load(SeqCst)
}

pub fn has_orphans() -> bool {
    read(|timeline| timeline.parts().iter().any(|part| part.is_orphan))
}

/// The orphans that have not ended. Finishes the others, whose process must have exited first. Only in a transaction.
pub fn orphans() -> Vec<Xid> {
    let parts = read(|timeline| timeline.parts().to_vec());
    let orphans = parts.iter().filter(|part| part.is_orphan).map(|part| Xid::from(part.transaction.xid));
    let (pending, ended): (Vec<_>, Vec<_>) =
        orphans.partition(|xid| crate::pg::compat::locks::holder_of(xid.raw()).is_some());
    ended.into_iter().filter(|xid| !xid.is_in_progress()).for_each(finish);
    pending
}
