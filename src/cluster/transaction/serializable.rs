//! SERIALIZABLE across nodes.
//!
//! PostgreSQL finds the dependency cycles within a node. A cycle across nodes passes through at least two multi-node transactions, so it is enough to order those in
//! the same way everywhere. Before such a transaction commits, it is certified on each node that it has used:
//!
//! 1. It takes the node's certification lock, in order of node id, and holds it until it ends. That defines the order.
//! 2. Its snapshot must include everything that its predecessors on the node have written or seen. Otherwise it fails with 40001.
//!
//! Serializable snapshot isolation admits no chain of dependencies from a transaction to one that committed before its snapshot, so no chain leads back to a
//! predecessor. The test is conservative: it ignores which rows were used. A restart loses nothing that matters, because all later snapshots are newer, and
//! PostgreSQL assumes that a recovered prepared transaction has conflicts.

use super::commit_order::{self, Timeline, Timestamp};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transport::link::Link;
use crate::cluster::transport::pool;
use crate::pg::catalog::unsharded;
use crate::pg::catalog::{RelKind, is_user_defined};
use crate::pg::error::OrochiError;
use crate::pg::node::Ref;
use crate::pg::server;
use crate::pg::server::shmem::Area;
use crate::pg::session_state::PerTransaction;
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::ids::{self, Xid};
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::snapshot_guards::RegisteredSnapshot;
use crate::pg::transaction::state;
use crate::pg::transaction::visible_set::VisibleSet;
use crate::pg::{LockMode, pg_sys};
use pgrx::PgSqlErrorCode;
use std::cmp::Reverse;
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};

/// Distinguishes the lock from users' advisory locks, which have 1 or 2 here.
const LOCK_CLASS: u16 = 83;

pub static AREA: Area<LastCertified> = Area::new(c"orochi serializable");

/// The transaction that was certified last on this node. Protected by the certification lock.
#[derive(Default)]
pub struct LastCertified {
    /// Its full transaction id; 0 if it wrote nothing here.
    writer: AtomicU64,
    /// The era and tick of a timestamp after which it has seen no commit.
    seen: [AtomicU64; 2],
    /// The same for successors without a timestamp, as a snapshot: the first id that had not completed, and how many earlier ones were running.
    xmax: AtomicU64,
    running: AtomicU32,
}

/// What a snapshot as of a timestamp sees on this node.
#[derive(Clone, Copy)]
pub struct Seen {
    pub timestamp: Timestamp,
    /// No commit here lies between this and `timestamp`.
    pub newest_commit: Timestamp,
}

thread_local! {
    /// `None` if the transaction has an ordinary snapshot.
    pub static SEEN: PerTransaction<Option<Seen>> = PerTransaction::default();
    /// The transaction may have read rows that this node stores.
    static USES_LOCAL_ROWS: PerTransaction<bool> = PerTransaction::default();
}

/// Raises nothing.
pub fn is_active() -> bool {
    state::is_serializable()
}

/// Raises nothing.
pub fn note_local_rows() {
    PerTransaction::set(&USES_LOCAL_ROWS, true);
}

pub fn uses_local_rows() -> bool {
    PerTransaction::get(&USES_LOCAL_ROWS)
}

/// Records whether a plan can read a user table of this node.
///
/// # Safety
/// `plan` must be valid.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn note_plan(plan: *const pg_sys::PlannedStmt) {
    // SAFETY: the executor's plan outlives this call.
    let plan = unsafe { Ref::of(plan.cast_mut()) };
    if plan.entries().any(|entry| {
        RelKind::new(entry.relkind) == RelKind::TABLE
            && is_user_defined(entry.relid)
            && !unsharded::is_remote(entry.relid)
    }) {
        note_local_rows();
    }
}

/// Certifies the transaction on the nodes of `links`, which are in order of node id, and on this node if it takes part.
pub fn certify(links: &[Rc<Link>], here: Option<NodeId>) -> Result<(), OrochiError> {
    if links.len() + usize::from(here.is_some()) < 2 {
        return Ok(());
    }
    let (before, after) = links.split_at(links.partition_point(|link| Some(link.node().id) < here));
    before.iter().try_for_each(|link| link.certify())?;
    if here.is_some() {
        certify_here()?;
    }
    after.iter().try_for_each(|link| link.certify())
}

/// Certifies a participant's part. What it has read on further nodes was in transactions of their own, which the coordinator cannot order.
pub fn certify_for_coordinator() -> Result<(), OrochiError> {
    let Some(link) = pool::in_transaction().into_iter().next() else { return certify_here() };
    Err(OrochiError::OperationFailed {
        what: "cannot commit a SERIALIZABLE transaction in which a remote trigger or policy used a further node".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: format!("It used node {} with a snapshot of its own.", link.node().id),
        hint: Some("Use only reference tables and rows with the same distribution key there, or use REPEATABLE READ."),
    })
}

fn certify_here() -> Result<(), OrochiError> {
    let last = AREA.get().ok_or(OrochiError::NotPreloaded)?;
    Lock::advisory(LOCK_CLASS).acquire(LockMode::Exclusive);
    let snapshot = RegisteredSnapshot::transaction();
    let writer = last.writer.load(SeqCst);
    let id = Xid::from(writer as u32);
    // An ID that the snapshot sees as running is still in the commit log.
    let misses_write =
        writer >= with_epoch(snapshot.snap().oldest().into()) && snapshot.snap().is_concurrent(id) && id.did_commit();
    let last_seen = Timestamp { era: last.seen[0].load(SeqCst), tick: last.seen[1].load(SeqCst) };
    // The present is an upper bound in the other measure.
    let (is_older, age, seen) = match PerTransaction::get(&SEEN) {
        Some(seen) => {
            let present = RetainedSnapshot::take();
            let age = age_of(present.snap());
            present.release();
            // A server that has joined another cluster has a record from a later era.
            (seen.timestamp < last_seen && last_seen <= commit_order::latest(), age, seen.newest_commit)
        }
        None => {
            commit_order::latest();
            let (age, last_age) =
                (age_of(snapshot.snap()), (last.xmax.load(SeqCst), Reverse(last.running.load(SeqCst))));
            (age < last_age, age, commit_order::read(Timeline::newest_commit))
        }
    };
    if misses_write || is_older {
        let me = map::current()?.map_or(0, |map| map.me);
        return Err(OrochiError::OperationFailed {
            what: "could not serialize access due to a concurrent multi-node transaction".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: format!("It wrote or saw changes on node {me} that this transaction does not see."),
            hint: Some("The transaction might succeed if retried."),
        });
    }
    let (xmax, Reverse(running)) = age;
    last.seen[0].store(seen.era, SeqCst);
    last.seen[1].store(seen.tick, SeqCst);
    last.xmax.store(xmax, SeqCst);
    last.running.store(running, SeqCst);
    last.writer.store(ids::top_full_xid_if_assigned().unwrap_or(0), SeqCst);
    Ok(())
}

/// Orders ordinary snapshots.
fn age_of(snapshot: Snap) -> (u64, Reverse<u32>) {
    let (xmax, running) = VisibleSet::of(snapshot).extent();
    (with_epoch(xmax), Reverse(running))
}

/// The full form of a recent transaction id.
fn with_epoch(id: Xid) -> u64 {
    let next = server::next_transaction_id();
    next - u64::from((next as u32).wrapping_sub(id.to_u32()))
}
