//! REPEATABLE READ and SERIALIZABLE across nodes: one distributed snapshot, taken at the transaction's first query.
//!
//! PostgreSQL has already taken each node's snapshot by then, but it is still unused and can be advanced. If it is unknown which nodes the
//! transaction will read, all take part. Otherwise more can join later, provided that the earlier ones have not changed in between.

use super::poll::{self, Advance, Purpose};
use super::reader::{self, Taken};
use super::tables::Tables;
use super::{Isolation, Reads, gate, is_shareable, isolation};
use crate::cluster::metadata::map::{self, ClusterMap, Node, NodeId};
use crate::cluster::metadata::settings;
use crate::cluster::participant;
use crate::cluster::transaction::commit_order::{self, Timeline};
use crate::cluster::transaction::serializable::{SEEN, Seen};
use crate::cluster::transport::{self, Link};
use crate::pg::access::heap;
use crate::pg::catalog::lookup;
use crate::pg::error::OrochiError;
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use crate::pg::transaction::visible_set::VisibleSet;
use crate::pg::transaction::{serializable, state};
use crate::pg::{LockMode, OpenRel};
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long an unreachable node is skipped, unless a query needs it.
const UNREACHABLE_NODE_BACKOFF: Duration = Duration::from_secs(10);

/// Which nodes have the transaction's snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fixed {
    /// None yet.
    No,
    /// This node and those in `OTHERS`.
    Partly,
    /// This node, from another transaction.
    Imported,
    /// All reachable nodes. The transaction cannot read the others.
    All,
}

thread_local! {
    /// Read for every query, so it is a plain cell that [`forget`] resets.
    static FIXED: Cell<Fixed> = const { Cell::new(Fixed::No) };
    static OTHERS: PerTransaction<BTreeSet<NodeId>> = PerTransaction::default();
    /// Conflict detection treats the transaction as a writer, although it is READ ONLY.
    static IS_REREGISTERED: PerTransaction<bool> = PerTransaction::default();
    /// An earlier transaction of the session has needed more nodes than its first query.
    static EXPECTS_MORE: Cell<bool> = const { Cell::new(false) };
    static UNREACHABLE: RefCell<Vec<(Node, Instant)>> = const { RefCell::new(Vec::new()) };
}

/// The transaction is over.
pub fn forget() {
    FIXED.set(Fixed::No);
}

/// Raises nothing.
pub fn is_used() -> bool {
    FIXED.get() != Fixed::No
}

/// The transaction's snapshot must not be advanced any more.
pub fn note_use() {
    if !is_used() && isolation() != Isolation::Statement {
        FIXED.set(Fixed::Partly);
    }
}

/// The transaction has imported its snapshot.
pub fn note_import() {
    FIXED.set(Fixed::Imported);
}

fn coordinates() -> bool {
    settings::consistent_reads() && (isolation() == Isolation::Transaction || is_shareable())
}

/// Whether the transaction has one snapshot, which [`cover`] may have to take or extend.
pub fn is_transaction_incomplete() -> bool {
    isolation() != Isolation::Statement && (!is_used() || FIXED.get() != Fixed::All && coordinates())
}

/// Extends the transaction's snapshot to the nodes of a statement, which scans the `local` tables here. Returns whether it may have advanced.
pub fn cover(reads: &Reads, mut local: Tables, is_nested: bool) -> Result<bool, OrochiError> {
    let Some(map) = map::current()?.filter(|_| participant::wants_consistent_reads()) else {
        note_use();
        return Ok(false);
    };
    if state::has_exported_snapshots() {
        note_use();
    }
    let (is_first, is_lazy) = (!is_used(), settings::lazy_snapshots());
    let needed: BTreeSet<_> = reads.nodes.union(&reads.possible).copied().filter(|_| coordinates()).collect();
    let reads_rows = !needed.is_empty() || !local.are_internal();
    let takes_all = coordinates()
        && if is_first { starts_on_all_nodes(reads, reads_rows, is_nested) } else { needs_more_nodes(reads, &needed) };
    // In a transaction block, PostgreSQL fixes the snapshot even for a query without tables.
    let starts_now = is_first && (reads_rows || state::is_block() && !participant::is_internal() && !is_lazy);
    if !takes_all && !starts_now {
        return Ok(false);
    }
    if FIXED.get() == Fixed::Imported {
        return Err(serialization_failure("An imported snapshot covers one node only."));
    }
    EXPECTS_MORE.set(EXPECTS_MORE.get() || !is_first);
    let mut remote = Tables::of_statement(reads);
    for tables in [&mut local, &mut remote] {
        tables.is_open_ended |= takes_all || state::is_block();
    }
    let links = if takes_all {
        connect_all(&map, &needed)?
    } else {
        needed.iter().map(|node| transport::to(*node)).collect::<Result<_, _>>()?
    };
    if !links.is_empty() && !is_shareable() {
        let here = || is_first.then(renew).map_or_else(|| require_unchanged(&VisibleSet::now()), Ok);
        gate::synchronize(&links, 0, here, |()| ())?;
    } else if !links.is_empty() || is_first && !commit_order::is_prefix(RetainedSnapshot::of_transaction().snap()) {
        take(links, &local, &remote)?;
    }
    FIXED.set(if takes_all { Fixed::All } else { Fixed::Partly });
    PerTransaction::set(&OTHERS, needed);
    transport::refuse_new(takes_all);
    Ok(is_first)
}

/// Whether the first query has to include nodes that it does not read itself.
fn starts_on_all_nodes(reads: &Reads, reads_rows: bool, is_nested: bool) -> bool {
    if settings::lazy_snapshots() {
        return reads.runs_user_code || reads_rows && EXPECTS_MORE.take();
    }
    // Further statements may follow in a pipeline, and at REPEATABLE READ a reader must not fail.
    let is_remote_read = reads.scans > 0 && isolation() == Isolation::Transaction;
    state::is_block() || is_remote_read || reads.runs_user_code || reads_rows && (is_nested || EXPECTS_MORE.get())
}

fn needs_more_nodes(reads: &Reads, needed: &BTreeSet<NodeId>) -> bool {
    let has_new_nodes = PerTransaction::with(&OTHERS, |others| !needed.is_subset(others));
    has_new_nodes || reads.runs_user_code && FIXED.get() == Fixed::Partly
}

fn connect_all(map: &ClusterMap, needed: &BTreeSet<NodeId>) -> Result<Vec<Rc<Link>>, OrochiError> {
    UNREACHABLE.with_borrow_mut(|all| {
        all.retain(|(node, since)| !needed.contains(&node.id) && since.elapsed() < UNREACHABLE_NODE_BACKOFF)
    });
    let used =
        Vec::from_iter(transport::in_transaction().iter().map(|link| link.node().id).chain(needed.iter().copied()));
    let mut links = Vec::new();
    for node in map.others().filter(|node| UNREACHABLE.with_borrow(|all| all.iter().all(|(other, _)| other != *node))) {
        match transport::to(node.id) {
            Ok(link) => {
                link.is_unused.set(!used.contains(&node.id));
                links.push(link);
            }
            // A query that needs the node reports the error.
            Err(OrochiError::OperationFailed { .. }) => note_unreachable(node),
            Err(error) => return Err(error),
        }
    }
    Ok(links)
}

fn note_unreachable(node: &Node) {
    UNREACHABLE.with_borrow_mut(|all| all.push((node.clone(), Instant::now())));
}

fn take(mut links: Vec<Rc<Link>>, local: &Tables, remote: &Tables) -> Result<(), OrochiError> {
    let (remote, is_used_here, mut unused) = (remote.names(), is_used(), Advance::Allowed);
    reader::retry(|| {
        for link in links.extract_if(.., |link| poll::is_lost_unused(link)) {
            note_unreachable(&link.node());
            link.has_ended();
        }
        let unused = std::mem::replace(&mut unused, Advance::Expected);
        let advance = |is_used| if is_used { Advance::Forbidden } else { unused };
        let purpose =
            |node| Purpose::Transaction(advance(PerTransaction::with(&OTHERS, |others| others.contains(&node))));
        before_open(advance(is_used_here));
        let Some(taken) = poll::attempt(&links, purpose, &remote, local)? else { return Ok(None) };
        Ok(adopt(&taken, advance(is_used_here))?.then_some(()))
    })
}

/// PostgreSQL excuses a read-only transaction from some conflicts, depending on which commits preceded its original snapshot.
fn relies_on_original_snapshot() -> bool {
    state::is_serializable()
        && state::is_read_only()
        && !PerTransaction::get(&IS_REREGISTERED)
        && Xid::top_if_assigned().is_none()
}

/// On each node, before its clock is read.
pub fn before_open(advance: Advance) {
    if advance == Advance::Expected && relies_on_original_snapshot() {
        serializable::register_as_writer();
        PerTransaction::set(&IS_REREGISTERED, true);
    }
}

/// Makes a snapshot the transaction's on this node. False if another attempt is needed.
pub fn adopt(taken: &Taken, advance: Advance) -> Result<bool, OrochiError> {
    let snapshot = RetainedSnapshot::of_transaction().snap();
    if advance == Advance::Forbidden {
        require_unchanged(&taken.visible)?;
    } else if state::is_serializable() && !taken.visible.equals(&VisibleSet::of(snapshot)) {
        if relies_on_original_snapshot() {
            return Ok(false);
        }
        // A transaction that commits without a write counts as read-only too. No client's transaction reads this table.
        if let Some(table) = lookup::relation(c"orochi_internal", c"distributed_transaction") {
            heap::check_serializable_write(OpenRel::table(table, LockMode::AccessShare).rel(), None);
        }
    }
    // PRIVATE: [snapshot] Advances the transaction's snapshot after PostgreSQL has taken it, and before any query has
    // used it.
    // Check: `GetTransactionSnapshot`, `GetSerializableTransactionSnapshot`.
    taken.overwrite(snapshot);
    let newest_commit = commit_order::read(Timeline::newest_commit).min(taken.timestamp);
    PerTransaction::set(&SEEN, Some(Seen { timestamp: taken.timestamp, newest_commit }));
    note_use();
    Ok(true)
}

/// Advances the transaction's snapshot to the present, on this node alone.
pub fn renew() {
    let snapshot = RetainedSnapshot::of_transaction().snap();
    VisibleSet::now().overwrite(snapshot);
    snapshot.set_label(reader::COMPLETE);
    PerTransaction::set(&SEEN, None);
    note_use();
}

fn require_unchanged(visible: &VisibleSet) -> Result<(), OrochiError> {
    match visible.equals(&VisibleSet::of(RetainedSnapshot::of_transaction().snap())) {
        true => Ok(()),
        false => Err(serialization_failure("Another transaction has meanwhile ended on a node of the first query.")),
    }
}

fn serialization_failure(detail: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not extend the transaction snapshot to all nodes".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: detail.into(),
        hint: Some("Retry the transaction with this query first, or use READ COMMITTED."),
    }
}
