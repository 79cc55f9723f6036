//! Consistent reads: a multi-node query sees a distributed transaction atomically.
//!
//! Each node takes its own snapshot, so no transaction may be partially committed at that time. A transaction is marked
//! on a node ([`gate`]) from before it prepares there until it has committed there. The coordinator asks all nodes to
//!
//! 1. wait until no transaction is marked, and take a snapshot;
//! 2. report whether any was marked since that wait ended. If so, the coordinator retries.
//!
//! Proof: suppose a transaction is visible in the snapshot of node A but not in that of B. It committed on A, so it was
//! decided, and earlier still marked on B, both before step 2. Since step 2 succeeded, it was marked on B before B's
//! wait ended. That wait lasted until it committed on B, so B's snapshot sees it.
//!
//! This holds across crashes, because marks are locks of prepared transactions and are recovered with them.
//!
//! - [`held`]: the participant's side. [`fixed`]: transaction-level snapshots. [`orphans`]: single-node reads.

mod fixed;
mod gate;
mod held;
pub mod orphans;

pub use gate::{mark, yield_to_readers};

use super::connection::{self, Link};
use super::map::NodeId;
use super::part;
use crate::cluster::settings;
use crate::pg::error::{OrRaise, OrochiError, error_fields};
use crate::pg::executor::ExecFlags;
use crate::pg::memory::{exhaustion, tracked_local};
use crate::pg::node::{Command, Ref};
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::callbacks::{self, Event};
use crate::pg::transaction::query_snapshot::{self, RetainedSnapshot};
use crate::pg::transaction::state;
use crate::pg::{pg_sys, server};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// How long a coordinator retries.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The lifetime of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// READ COMMITTED.
    Statement,
    /// REPEATABLE READ.
    Transaction,
    /// SERIALIZABLE: predicate locking depends on the snapshot, so it cannot be replaced.
    Serializable,
}

/// The current transaction's isolation level.
pub fn isolation() -> Isolation {
    match state::isolation() {
        state::Isolation::Serializable => Isolation::Serializable,
        state::Isolation::RepeatableRead => Isolation::Transaction,
        _ => Isolation::Statement,
    }
}

/// A distributed snapshot: one snapshot on each node that a query reads.
pub struct DistributedSnapshot {
    number: i64,
    /// The local snapshot.
    here: pg_sys::Snapshot,
    /// The other nodes that have taken theirs.
    nodes: RefCell<BTreeSet<NodeId>>,
}

tracked_local! {
    /// This process has planned a query that reads other nodes.
    static PLANNED: Cell<bool> = const { Cell::new(false) };
    /// It has planned one for its part of a table.
    static PLANNED_PART: Cell<bool> = const { Cell::new(false) };
    /// A query of this transaction has started.
    static HAS_READ: Cell<bool> = const { Cell::new(false) };
}

thread_local! {
    /// Queries that are being started, by their snapshots.
    static STARTING: RefCell<Vec<(pg_sys::Snapshot, Option<Rc<DistributedSnapshot>>)>> = const { RefCell::new(Vec::new()) };
    /// The distributed snapshots of running queries.
    static POINTS: RefCell<Vec<Weak<DistributedSnapshot>>> = const { RefCell::new(Vec::new()) };
}

/// Once, in `_PG_init`.
pub fn register(reader: Reader) {
    let _ = READER.set(reader);
    query_snapshot::register();
    crate::pg::server::shmem::register(&gate::AREA);
    crate::pg::server::shmem::register(&orphans::AREA);
    callbacks::register(at_transaction_event);
}

/// Not guarded: it owns nothing, what it calls is, and most transactions have nothing to forget.
extern "C-unwind" fn at_transaction_event(event: Event) {
    if !super::map::is_absent() || HAS_READ.is_used() && HAS_READ.get() || held::is_any() || gate::is_reader() {
        end_transaction(event);
    }
}

#[pg_guard]
extern "C-unwind" fn end_transaction(event: Event) {
    match event {
        _ if exhaustion::is_exiting() => gate::leave(),
        Event::PreCommit | Event::PrePrepare => held::forget(false),
        Event::Commit | Event::Prepare | Event::Abort => {
            held::forget(true);
            gate::leave();
            STARTING.take();
            POINTS.take();
            HAS_READ.set(false);
            fixed::forget();
        }
        _ => {}
    }
}

/// A query that reads other nodes is being planned.
pub fn note_plan() {
    PLANNED.set(true);
}

/// A query for this node's part of a table is being planned.
pub fn note_plan_of_part() {
    PLANNED_PART.set(true);
}

/// The transaction has imported its snapshot, which must not be renewed.
pub fn note_import() {
    HAS_READ.set(true);
}

/// Whether [`before_start`] has to be called for a query. Raises nothing.
pub fn may_concern(flags: i32) -> bool {
    let is_first = || isolation() == Isolation::Transaction && !HAS_READ.get();
    !ExecFlags(flags).is_explain_only()
        && (PLANNED.is_used() && PLANNED.get()
            || PLANNED_PART.is_used() && PLANNED_PART.get()
            || held::is_any()
            || is_first()
            || orphans::may_exist())
}

/// What [`before_start`] has found out about a query.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Start {
    enclosing: usize,
    has_held_snapshot: bool,
}

/// Gives a query that is about to start its snapshots. What it returns is for [`after_start`].
///
/// # Safety
/// `query` must be the argument of the ExecutorStart hook, and not have started.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_start(query: *mut pg_sys::QueryDesc) -> Start {
    let enclosing = STARTING.with_borrow(Vec::len);
    // CREATE_REPLICATION_SLOT may have set the snapshot.
    if crate::pg::logical::is_replication_connection() {
        note_import();
    }
    // SAFETY: the ExecutorStart hook passes its descriptor before it starts the query.
    let query = unsafe { StartingQuery::of(query) };
    error_fields::keep(|| {
        if PLANNED_PART.get() {
            part::check_plan(query.plan()).or_raise();
        }
        let has_held_snapshot = held::apply(query).or_raise();
        if !has_held_snapshot && orphans::may_exist() {
            orphans::await_for(query, !HAS_READ.get()).or_raise();
        }
        let point = find_point(query).or_raise();
        STARTING.with_borrow_mut(|starting| starting.push((query.snapshot, point)));
        Start { enclosing, has_held_snapshot }
    })
}

/// The query has started.
///
/// # Safety
/// `query` must have its executor state.
pub unsafe fn after_start(query: *mut pg_sys::QueryDesc, start: Start) {
    // SAFETY: ExecutorStart has created the state, and registered the snapshot if there is one.
    unsafe {
        // FOR UPDATE skips rows that the transaction has changed since its snapshot only if both have the same command ID.
        if Command::of((*query).operation) == Command::Select && start.has_held_snapshot {
            (*(*query).estate).es_output_cid = (*(*query).snapshot).curcid;
        }
    }
    STARTING.with_borrow_mut(|starting| starting.truncate(start.enclosing));
}

/// What a plan reads.
#[derive(Default)]
pub struct Reads {
    /// The number of remote scans.
    pub scans: usize,
    /// The other nodes, each with the role that reads there; invalid for the current user.
    pub nodes: BTreeSet<(NodeId, u32)>,
    /// A remote scan may be repeated with other parameters.
    pub repeats: bool,
    /// Tables of this node are read, too.
    pub here: bool,
}

impl Reads {
    /// Whether one snapshot is not enough.
    pub fn needs_distributed_snapshot(&self) -> bool {
        self.repeats || self.scans > 1 || self.nodes.len() + usize::from(self.here) > 1
    }
}

/// Says what a query that is about to start will read.
///
/// # Safety
/// The query must be valid, and its tables locked.
pub type Reader = unsafe fn(*mut pg_sys::QueryDesc) -> Result<Reads, OrochiError>;

static READER: OnceLock<Reader> = OnceLock::new();

/// Adds what the writes of a finished plan need to its reads.
pub type Writer = fn(Ref<pg_sys::PlannedStmt>, &mut Reads) -> Result<(), OrochiError>;

static WRITER: OnceLock<Writer> = OnceLock::new();

/// Once, in `_PG_init`.
pub fn register_writer(writer: Writer) {
    let _ = WRITER.set(writer);
}

fn reads(query: StartingQuery) -> Result<Reads, OrochiError> {
    // SAFETY: the descriptor of a starting query is live, and its tables are locked.
    let mut reads = READER.get().map_or_else(|| Ok(Reads::default()), |reads| unsafe { reads(query.raw()) })?;
    WRITER.get().map_or(Ok(()), |extend| extend(query.plan(), &mut reads))?;
    Ok(reads)
}

/// The distributed snapshot of the starting query that has this local one. `None` if each node may take its own.
pub fn point(snapshot: pg_sys::Snapshot) -> Option<Rc<DistributedSnapshot>> {
    STARTING.with_borrow(|starting| starting.iter().rfind(|(other, _)| *other == snapshot)?.1.clone())
}

fn find_point(query: StartingQuery) -> Result<Option<Rc<DistributedSnapshot>>, OrochiError> {
    let is_first = !HAS_READ.replace(true);
    if server::process::is_parallel_worker() || server::in_recovery() {
        return Ok(None);
    }
    if let Some(inherited) = inherited(query) {
        return Ok(Some(inherited));
    }
    if !query.has_replaceable_snapshot() {
        return Ok(None);
    }
    let is_consistent = settings::consistent_reads();
    if is_consistent && isolation() == Isolation::Transaction {
        fixed::query(query, is_first)?;
    }
    let reads = if PLANNED.get() { self::reads(query)? } else { Reads::default() };
    if !reads.needs_distributed_snapshot() {
        return Ok(None);
    }
    let nodes: BTreeSet<NodeId> = reads.nodes.iter().map(|(node, _)| *node).collect();
    let links = nodes.iter().map(|node| connection::to(*node)).collect::<Result<Vec<_>, _>>()?;
    let number = connection::relay::visibility::unique_number();
    let is_synchronized = is_consistent && isolation() == Isolation::Statement;
    let number = if is_synchronized { number } else { -number };
    if is_synchronized {
        let snapshot = take(&links, number, || Ok(RetainedSnapshot::take()), RetainedSnapshot::release)?;
        query.set_snapshot(snapshot);
        snapshot.release();
    } else {
        // A cursor may read a node later, and must not see what the transaction has written by then.
        let take = take_statement(number);
        links.iter().try_for_each(|link| link.start_reading(&take))?;
        links.iter().try_for_each(|link| link.end().map(drop))?;
    }
    let point = Rc::new(DistributedSnapshot { number, here: query.snapshot, nodes: RefCell::new(nodes) });
    POINTS.with_borrow_mut(|points| points.push(Rc::downgrade(&point)));
    links.iter().for_each(|link| link.point.set(number));
    Ok(Some(point))
}

/// The statement with which a node takes a snapshot, and releases the unused ones.
fn take_statement(number: i64) -> String {
    let others = POINTS.with_borrow_mut(|points| {
        points.retain(|point| point.strong_count() > 0);
        let numbers = points.iter().filter_map(Weak::upgrade).map(|point| point.number.to_string());
        numbers.collect::<Vec<_>>().join(",")
    });
    format!("SELECT orochi_internal.take_snapshot({number}, '{{{others}}}')")
}

/// A query in a non-volatile function shares the snapshot of its caller, and so its distributed snapshot.
fn inherited(query: StartingQuery) -> Option<Rc<DistributedSnapshot>> {
    let find = || {
        POINTS.with_borrow(|points| points.iter().filter_map(Weak::upgrade).find(|point| point.here == query.snapshot))
    };
    query.has_shared_snapshot().then(find).flatten()
}

/// Takes a consistent snapshot on all nodes. `here` takes the local one, and `forget` releases it before a retry.
fn take<T>(
    links: &[Rc<Link>],
    number: i64,
    here: impl Fn() -> Result<T, OrochiError>,
    forget: impl Fn(T),
) -> Result<T, OrochiError> {
    let take = take_statement(number);
    let check = format!("SELECT orochi_internal.use_snapshot({number})");
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    loop {
        links.iter().try_for_each(|link| link.start_reading(&take))?;
        let marks = gate::wait_for_marks()?;
        let snapshot = here()?;
        links.iter().try_for_each(|link| link.end().map(drop))?;
        links.iter().try_for_each(|link| link.start_reading(&check))?;
        let mut is_consistent = marks == gate::marks();
        for link in links {
            let answer = link.end()?;
            is_consistent &= answer.is_some_and(|answer| answer.value(0, 0) == Some(c"t"));
        }
        if is_consistent {
            gate::leave();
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

impl DistributedSnapshot {
    /// Makes the following fragments on a node read with this snapshot.
    pub fn use_on(&self, link: &Link) -> Result<(), OrochiError> {
        // A stable function shares the snapshot of its caller, but may read more nodes.
        if self.nodes.borrow_mut().insert(link.node().id) {
            link.start_reading(&take_statement(self.number))?;
            link.end()?;
        }
        if link.point.replace(self.number) != self.number {
            link.start_reading(&format!("SELECT orochi_internal.use_snapshot({})", self.number))?;
            link.end()?;
        }
        Ok(())
    }
}
