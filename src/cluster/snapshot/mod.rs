//! Statement snapshots: all reads and writes of a statement use one snapshot and command ID on each node, and see a distributed
//! transaction atomically.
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
//! - [`reads`]: which nodes take part. [`distributed`]: the coordinator's side. [`running`]: open statements.
//! - [`held`]: the participant's side. [`fixed`]: transaction-level snapshots. [`orphans`]: single-node reads.

mod distributed;
mod fixed;
mod gate;
mod held;
pub mod orphans;
mod reads;
mod running;

pub use distributed::{DistributedSnapshot, is_consistent, is_shareable};
pub use gate::{mark, yield_to_readers};
pub use held::command_id_in_use;
pub use reads::{Reads, find_calls, is_known_at_start, note_calls};
pub use running::point;

use super::connection::relay;
use super::part;
use crate::cluster::settings;
use crate::pg::error::{OrRaise, OrochiError, error_fields};
use crate::pg::executor::ExecFlags;
use crate::pg::memory::exhaustion;
use crate::pg::node::Ref;
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::callbacks::{self, Event, SubEvent};
use crate::pg::transaction::ids::SubXid;
use crate::pg::transaction::query_snapshot::{self, RetainedSnapshot};
use crate::pg::transaction::state;
use crate::pg::{pg_sys, server};
use pgrx::pg_guard;
use std::cell::Cell;
use std::rc::Rc;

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

thread_local! {
    /// This process has planned a statement that may use other nodes.
    static PLANNED: Cell<bool> = const { Cell::new(false) };
    /// It has planned one for its part of a table.
    static PLANNED_PART: Cell<bool> = const { Cell::new(false) };
    /// A query of this transaction has started.
    static HAS_READ: Cell<bool> = const { Cell::new(false) };
}

/// Once, in `_PG_init`.
pub fn register(reader: reads::Reader) {
    let _ = reads::READER.set(reader);
    query_snapshot::register();
    crate::pg::server::shmem::register(&gate::AREA);
    crate::pg::server::shmem::register(&orphans::AREA);
    callbacks::register(at_transaction_event);
    callbacks::register_sub(at_subtransaction_event);
}

/// Once, in `_PG_init`.
pub fn register_writer(writer: reads::Writer) {
    let _ = reads::WRITER.set(writer);
}

/// Not guarded: it raises nothing.
extern "C-unwind" fn at_subtransaction_event(event: SubEvent, id: SubXid, _parent: SubXid) {
    if event == SubEvent::Abort && !exhaustion::is_exiting() {
        running::forget_from(id);
    }
}

/// Not guarded: it owns nothing, what it calls is, and most transactions have nothing to forget.
extern "C-unwind" fn at_transaction_event(event: Event) {
    if !super::map::is_absent() || HAS_READ.get() || held::is_any() || gate::is_reader() {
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
            running::forget_from(SubXid::default());
            HAS_READ.set(false);
            fixed::forget();
        }
        _ => {}
    }
}

/// A statement that may use other nodes is being planned.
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
        && (PLANNED.get() || PLANNED_PART.get() || held::is_any() || is_first() || orphans::may_exist())
}

/// What [`before_start`] has found out about a query.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Start {
    /// Its entry among the [`running`] statements, or 0.
    entry: u64,
    has_held_snapshot: bool,
}

/// Gives a query that is about to start its snapshots. What it returns is for [`after_start`].
///
/// # Safety
/// `query` must be the argument of the ExecutorStart hook, and not have started.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_start(query: *mut pg_sys::QueryDesc) -> Start {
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
        let held = held::apply(query).or_raise();
        if held.is_none() && orphans::may_exist() {
            orphans::await_for(query, !HAS_READ.get()).or_raise();
        }
        let point = find_point(query, held).or_raise();
        // SAFETY: a query with a distributed snapshot keeps its local one until after ExecutorEnd, which drops the registration.
        let entry = point.map_or(0, |point| unsafe { running::add(query.snapshot, point) });
        Start { entry, has_held_snapshot: held.is_some() }
    })
}

/// The query has started.
///
/// # Safety
/// `query` must have its executor state.
#[pg_guard]
pub unsafe extern "C-unwind" fn after_start(query: *mut pg_sys::QueryDesc, start: Start) {
    // SAFETY: the ExecutorStart hook passes its descriptor, which outlives this call.
    let query = unsafe { Ref::of(query) };
    let Some((executor, snapshot)) = query.executor().zip(query.snap()) else { return };
    // Writes and row locks recognize the rows that their own statement has changed by its command ID.
    if start.has_held_snapshot {
        executor.set_command_id(snapshot.command().0);
    }
    if start.entry != 0 {
        executor.context().own(running::Registration(start.entry));
    }
}

/// `held` is the number of the snapshot that a fragment has been given.
fn find_point(query: StartingQuery, held: Option<i64>) -> Result<Option<Rc<DistributedSnapshot>>, OrochiError> {
    let is_first = !HAS_READ.replace(true);
    if server::process::is_parallel_worker() || server::in_recovery() {
        return Ok(None);
    }
    let inherited = match held {
        Some(number) => running::numbered(number).map(|(own, _)| own).or_else(|| {
            (is_shareable() && relay::is_active()).then(|| Rc::new(DistributedSnapshot::inherited(number)))
        }),
        None => point(query.snapshot),
    };
    if inherited.is_some() || !query.has_replaceable_snapshot() {
        return Ok(inherited);
    }
    if held.is_none() && settings::consistent_reads() && isolation() == Isolation::Transaction {
        fixed::query(query, is_first)?;
    }
    let reads = if PLANNED.get() { Reads::of(query)? } else { Reads::default() };
    if !reads.needs_distributed_snapshot() {
        return Ok(None);
    }
    let (taken, local) = DistributedSnapshot::take(&reads, RetainedSnapshot::take, RetainedSnapshot::release)?;
    // EXECUTE and functions take their snapshot before they wait for locks, and it cannot be renewed from here on.
    let is_renewed = isolation() == Isolation::Statement && query.has_private_snapshot() && !state::in_parallel_mode();
    match local.or_else(|| is_renewed.then(RetainedSnapshot::take)) {
        Some(local) if held.is_none() => query.advance_snapshot(local),
        unused => unused.into_iter().for_each(RetainedSnapshot::release),
    }
    Ok(Some(Rc::new(taken)))
}
