//! Orphans: prepared parts of distributed transactions whose session is gone or overdue.
//!
//! The client may have been told that such a transaction is committed. So a statement on a table that an orphan has written waits for recovery, even if it reads
//! only this node.

use super::{Isolation, gate};
use crate::cluster::connection::participant;
use crate::cluster::map;
use crate::pg::catalog::RelKind;
use crate::pg::compat::locks;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{Oid, TransactionId};
use crate::pg::server::shmem::Area;
use crate::pg::server::{self, database, process};
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::query_snapshot::{self, RetainedSnapshot};
use crate::workers;
use pgrx::PgSqlErrorCode;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

/// Only queries on several nodes wait for further orphans.
const SLOTS: usize = 8_192;
/// Resolved orphans stay listed this long, for statements that have taken their snapshot and not yet started.
const RETENTION: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub struct Orphans {
    /// The transactions that were recovered from WAL have been added.
    is_scanned: AtomicBool,
    added: AtomicU64,
    removed: AtomicU64,
    /// When an orphan was last seen unresolved, by the workers' clock.
    pending_at: AtomicI64,
    /// No later slot has ever been used.
    used: AtomicUsize,
    xids: [AtomicU32; SLOTS],
}

impl Default for Orphans {
    fn default() -> Self {
        let (is_scanned, added, removed, pending_at, used) = Default::default();
        Self { is_scanned, added, removed, pending_at, used, xids: std::array::from_fn(|_| AtomicU32::new(0)) }
    }
}

pub(super) static AREA: Area<Orphans> = Area::new(c"orochi orphans");

fn entries() -> impl Iterator<Item = (&'static AtomicU32, TransactionId)> {
    let slots = AREA.get().into_iter().flat_map(|all| &all.xids[..all.used.load(SeqCst)]);
    slots.map(|slot| (slot, slot.load(SeqCst).into())).filter(|(_, xid)| Xid::from(*xid).is_valid())
}

/// Raises nothing.
#[inline]
pub fn may_exist() -> bool {
    !map::is_absent()
        && AREA
            .get()
            .is_some_and(|all| !all.is_scanned.load(SeqCst) || all.removed.load(SeqCst) != all.added.load(SeqCst))
        && !server::in_recovery()
}

/// Grows with each new orphan.
pub fn generation() -> u64 {
    AREA.get().map_or(0, |all| all.added.load(SeqCst))
}

/// Raises nothing.
pub fn add(xid: TransactionId) {
    let Some(all) = AREA.get().filter(|_| entries().all(|(_, known)| known != xid)) else { return };
    all.pending_at.store(workers::now(), SeqCst);
    if let Some(index) = all.xids.iter().position(|slot| slot.compare_exchange(0, xid.into(), SeqCst, SeqCst).is_ok()) {
        all.used.fetch_max(index + 1, SeqCst);
        all.added.fetch_add(1, SeqCst);
    }
}

/// Adds the parts that have survived a restart or a promotion. Not during recovery, which has not restored their locks yet.
fn scan(database: Oid) {
    if let Some(all) = AREA.get().filter(|all| !all.is_scanned.load(SeqCst)) {
        gate::holders(database).into_iter().filter_map(locks::Holder::recovered_xid).for_each(add);
        all.is_scanned.store(true, SeqCst);
    }
}

/// The orphans of the distributed database that are still prepared. Forgets old ones. Only in a transaction on a primary.
pub fn pending(database: Oid) -> Vec<TransactionId> {
    let Some(all) = AREA.get() else { return Vec::new() };
    scan(database);
    let (pending, resolved): (Vec<_>, Vec<_>) = entries().partition(|(_, xid)| locks::holder_of(*xid).is_some());
    if !pending.is_empty() {
        all.pending_at.store(workers::now(), SeqCst);
    } else if workers::now() - all.pending_at.load(SeqCst) > RETENTION.as_micros() as i64 {
        let removed =
            resolved.iter().filter(|(slot, xid)| slot.compare_exchange((*xid).into(), 0, SeqCst, SeqCst).is_ok());
        all.removed.fetch_add(removed.count() as u64, SeqCst);
    }
    pending.into_iter().map(|(_, xid)| xid).collect()
}

/// Waits for the orphans that have written a query's tables, and renews its snapshot.
pub(super) fn await_for(query: StartingQuery, is_first: bool) -> Result<(), OrochiError> {
    let isolation = super::isolation();
    if process::is_parallel_worker()
        || !participant::wants_consistent_reads()
        || !matches!(map::current(), Ok(Some(_)))
        || isolation != Isolation::Statement && !is_first
    {
        return Ok(());
    }
    scan(database::current());
    if !query.has_replaceable_snapshot() || !query.has_private_snapshot() {
        return Ok(());
    }
    let unseen: Vec<_> = entries()
        .map(|(_, xid)| xid)
        .filter(|xid| query.snap().is_some_and(|snapshot| snapshot.is_concurrent((*xid).into())))
        .collect();
    if unseen.is_empty() {
        return Ok(());
    }
    await_writers(&unseen, &local_tables(query)?)?;
    if !unseen.iter().any(|xid| Xid::from(*xid).has_committed()) {
        return Ok(());
    }
    match isolation {
        Isolation::Statement => query.advance_snapshot(RetainedSnapshot::take()),
        Isolation::Transaction => {
            query_snapshot::renew_transaction_snapshot();
            query.set_snapshot(RetainedSnapshot::of_transaction());
        }
        Isolation::Serializable => {
            return Err(OrochiError::OperationFailed {
                what: "could not serialize access due to the recovery of a distributed transaction".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
                detail: "It was committed on this node after the snapshot was taken.".into(),
                hint: Some("Retry the transaction."),
            });
        }
    }
    Ok(())
}

/// The user tables of this node that a query reads. A plan that chooses its shard at run time names only the parent.
fn local_tables(query: StartingQuery) -> Result<Vec<Oid>, OrochiError> {
    let of_kind = |kind| {
        Vec::from_iter(
            query.user_relations().filter(|entry| RelKind::new(entry.relkind) == kind).map(|entry| entry.relid),
        )
    };
    let leaves = of_kind(RelKind::TABLE);
    Ok(if leaves.is_empty() && super::Reads::of(query)?.here { of_kind(RelKind::PARTITIONED_TABLE) } else { leaves })
}

fn await_writers(orphans: &[TransactionId], tables: &[Oid]) -> Result<(), OrochiError> {
    let writers: Vec<_> = tables.iter().flat_map(|table| locks::writers(&locks::relation_tag(*table))).collect();
    let deadline = gate::deadline();
    for xid in orphans {
        while locks::holder_of(*xid).is_some_and(|holder| writers.contains(&holder)) {
            if Instant::now() > deadline {
                return Err(gate::in_doubt());
            }
            process::wait(POLL_INTERVAL);
        }
    }
    Ok(())
}
