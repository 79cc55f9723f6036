//! Takes this node's part of a snapshot as of a timestamp, in the steps that `orochi_raft::commit_order` lists.
//!
//! The snapshot skips the prepared transactions of other tables. If a later query with that snapshot reads such a table, [`extend`] catches up.

use super::tables::Tables;
use crate::cluster::failover::fence;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transaction::commit_order::{self, Cut, Part, Timeline, Timestamp};
use crate::pg::compat::locks;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use crate::pg::transaction::visible_set::VisibleSet;
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

/// How long a query waits for in-doubt transactions beyond `orochi.failover_timeout`.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The label of a snapshot that has skipped nothing. Higher ones identify an entry of `PARTIAL`.
pub const COMPLETE: u32 = 1;
/// How many entries are kept. An older snapshot serves its running query, but no further one.
const MAX_PARTIAL: usize = 256;

thread_local! {
    /// The transaction's snapshots that have skipped something, most recently used first.
    static PARTIAL: RefCell<VecDeque<Partial>> = const { RefCell::new(VecDeque::new()) };
    static LAST_LABEL: Cell<u32> = const { Cell::new(COMPLETE) };
}

/// A snapshot whose timestamp has yet to be chosen. An older snapshot of this backend must hold the xmin meanwhile.
pub struct Reader {
    /// The lowest timestamp that this node accepts.
    pub clock: Timestamp,
    position: u64,
    base: VisibleSet,
    /// The predecessors that have not written the tables.
    skipped: Vec<Part>,
}

pub struct Taken {
    pub visible: VisibleSet,
    pub label: u32,
    pub timestamp: Timestamp,
}

struct Partial {
    label: u32,
    timestamp: Timestamp,
    position: u64,
    base: VisibleSet,
    visible: VisibleSet,
    skipped: Vec<Part>,
    /// Those whose commit may have been acknowledged before the snapshot, which must not hide them.
    acknowledged: Vec<u32>,
    /// The relations that none of them has written.
    covered: HashSet<Oid>,
}

impl Reader {
    /// `polled` are the nodes that choose the timestamp together.
    pub fn open(tables: &Tables, polled: &[NodeId]) -> Result<Self, OrochiError> {
        let skipped = await_writers(commit_order::read(|timeline| timeline.predecessors(polled)), tables)?;
        let (position, base) = (commit_order::read(Timeline::position), VisibleSet::now());
        Ok(Self { clock: commit_order::tick(), position, base, skipped })
    }

    /// A snapshot that holds the xmin beyond the current statement.
    pub fn retain_base(&self) -> RetainedSnapshot {
        self.base.retain()
    }

    /// `None` if a newer timestamp is needed.
    pub fn take(self, tables: &Tables, timestamp: Timestamp) -> Result<Option<Taken>, OrochiError> {
        let Self { clock, position, base, mut skipped } = self;
        if timestamp > clock {
            commit_order::observe(timestamp)?;
        }
        let acknowledged = skipped.iter().filter(|part| part.is_orphan || commit_order::is_overdue(part));
        let acknowledged = acknowledged.map(|part| part.transaction.xid).collect();
        let mut pending = commit_order::read(|timeline| timeline.pending_at(timestamp));
        pending.retain(|part| !contains(&skipped, part));
        skipped.extend(await_writers(pending, tables)?);
        let Some((visible, _)) = build(&base, position, timestamp) else { return Ok(None) };
        if skipped.is_empty() {
            return Ok(Some(Taken { visible, label: COMPLETE, timestamp }));
        }
        LAST_LABEL.set(LAST_LABEL.get().wrapping_add(1).max(COMPLETE + 1));
        let (label, covered) = (LAST_LABEL.get(), tables.relations().clone());
        keep(Partial { label, timestamp, position, base, visible: visible.clone(), skipped, acknowledged, covered });
        Ok(Some(Taken { visible, label, timestamp }))
    }
}

impl Taken {
    /// A snapshot of this node alone.
    pub fn here(tables: &Tables) -> Result<Self, OrochiError> {
        retry(|| {
            let reader = Reader::open(tables, &[])?;
            let timestamp = reader.clock;
            reader.take(tables, timestamp)
        })
    }

    pub fn retain(&self) -> RetainedSnapshot {
        let snapshot = self.visible.retain();
        snapshot.snap().set_label(self.label);
        snapshot
    }

    /// Advances a snapshot that nothing has read with.
    pub fn overwrite(&self, snapshot: Snap) {
        self.visible.overwrite(snapshot);
        snapshot.set_label(self.label);
    }
}

fn build(base: &VisibleSet, position: u64, timestamp: Timestamp) -> Option<(VisibleSet, Cut)> {
    let present = VisibleSet::now();
    let cut = commit_order::read(|timeline| timeline.cut(position, timestamp)).ok()?;
    let kept = cut.included.iter().map(|it| it.last_xid.into());
    Some((present.rewind(base, kept, cut.hidden.iter().map(|it| (it.xid.into(), it.last_xid != it.xid)))?, cut))
}

fn contains(parts: &[Part], part: &Part) -> bool {
    parts.iter().any(|other| other.transaction == part.transaction)
}

/// Waits for the parts that have written the tables, and returns those that it has not waited for.
///
/// With open-ended tables it also waits for the others until they are overdue, so that [`extend`] seldom needs old history.
fn await_writers(parts: Vec<Part>, tables: &Tables) -> Result<Vec<Part>, OrochiError> {
    if parts.is_empty() {
        return Ok(parts);
    }
    let writers = tables.writers();
    // A transaction that is still in progress afterwards had all its locks. One that is not has nearly finished.
    let is_unrelated = |part: &Part| {
        let xid = Xid::from(part.transaction.xid);
        (writers.is_empty() || locks::holder_of(xid.raw()).is_some_and(|holder| !writers.contains(&holder)))
            && xid.is_in_progress()
    };
    let (mut unrelated, related): (Vec<_>, Vec<_>) = parts.into_iter().partition(is_unrelated);
    let deadline = deadline();
    commit_order::wait_for(|pending| {
        unrelated.retain(|part| contains(pending, part));
        if related.iter().any(|part| contains(pending, part)) {
            return (Instant::now() > deadline).then(|| Err(in_doubt()));
        }
        (!tables.is_open_ended || unrelated.iter().all(commit_order::is_overdue)).then_some(Ok(()))
    })?;
    Ok(unrelated)
}

fn keep(partial: Partial) {
    PARTIAL.with_borrow_mut(|all| {
        all.truncate(MAX_PARTIAL - 1);
        all.push_front(partial);
    });
}

/// The transaction is over.
pub fn forget() {
    PARTIAL.with_borrow_mut(VecDeque::clear);
}

fn with_partial<R>(label: u32, body: impl FnOnce(&mut Partial) -> R) -> Option<R> {
    PARTIAL.with_borrow_mut(|all| {
        let found = all.remove(all.iter().position(|partial| partial.label == label)?)?;
        all.push_front(found);
        all.front_mut().map(body)
    })
}

/// Makes a snapshot valid for more tables. What it sees in the earlier ones does not change.
pub fn extend(snapshot: Snap, tables: impl FnOnce() -> Tables) -> Result<(), OrochiError> {
    if snapshot.label() <= COMPLETE {
        return Ok(());
    }
    let tables = tables();
    let catch_up = |partial: &mut Partial| {
        if !partial.skipped.is_empty() && !tables.are_internal() && !tables.relations().is_subset(&partial.covered) {
            let remaining = await_writers(partial.skipped.clone(), &tables)?;
            let mut ended = partial.skipped.iter().filter(|part| !contains(&remaining, part));
            if ended.any(|part| Xid::from(part.transaction.xid).did_commit()) {
                let is_valid = |(visible, cut): &(VisibleSet, Cut)| {
                    !cut.hidden.iter().any(|hidden| partial.acknowledged.contains(&hidden.xid))
                        && (!state::is_serializable() || visible.equals(&partial.visible))
                };
                partial.visible =
                    build(&partial.base, partial.position, partial.timestamp).filter(is_valid).ok_or_else(outdated)?.0;
            }
            partial.skipped = remaining;
            partial.covered.extend(tables.relations());
        }
        partial.visible.overwrite(snapshot);
        if state::uses_transaction_snapshot() && !state::in_parallel_mode() {
            // With another label, it has been replaced since this copy was made.
            let original = RetainedSnapshot::of_transaction().snap();
            if original.label() == partial.label {
                partial.visible.overwrite(original);
            }
        }
        Ok(())
    };
    with_partial(snapshot.label(), catch_up).unwrap_or_else(|| tables.are_internal().ok_or_else(outdated))
}

/// Repeats an attempt to take a snapshot until it has a result.
pub fn retry<T>(mut attempt: impl FnMut() -> Result<Option<T>, OrochiError>) -> Result<T, OrochiError> {
    /// Few attempts fail: around a crash, or if they outlast the history of commits.
    const MAX_ATTEMPTS: usize = 20;
    (0..MAX_ATTEMPTS).find_map(|_| attempt().transpose()).unwrap_or_else(|| Err(outdated()))
}

fn outdated() -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not serialize access due to a delayed distributed transaction".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "It may precede the snapshot, but committed on this node too late to be included.".into(),
        hint: Some("Retry the transaction."),
    }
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
