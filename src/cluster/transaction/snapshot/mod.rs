//! Distributed snapshots: all reads and writes of a statement see the same prefix of the cluster's commit order, and use one command ID on
//! each node. docs/internals/isolation.md has the protocol.
//!
//! - [`reads`], [`tables`]: what a statement reads. [`reader`]: one node's steps. [`poll`]: the messages.
//! - [`distributed`]: the coordinator's side. [`running`]: its open statements. [`held`]: the participant's side.
//! - [`foresight`]: refuses reads that a statement's snapshot does not cover. [`release`]: the end of its snapshots.
//! - [`expressions`]: calls outside queries.
//! - [`fixed`]: transaction-level snapshots. [`gate`]: the protocol during a rolling upgrade.
//! - [`mod@standby_reads`]: queries on standbys. [`transfer`]: how those get the snapshot.

mod distributed;
pub mod expressions;
mod fixed;
mod foresight;
mod gate;
mod held;
mod poll;
mod reader;
mod reads;
pub mod release;
mod running;
pub(in crate::cluster) mod standby_reads;
mod tables;
mod transfer;

pub use distributed::{DistributedSnapshot, is_consistent, is_shareable};
pub use fixed::{is_transaction_incomplete, note_import, renew as renew_transaction_snapshot};
pub use gate::{mark, yield_to_readers};
pub use held::command_id_in_use;
pub use reads::{Reads, depend_on_calls, find_calls, is_known_at_start, note_calls};
pub use running::{point, standby_reads};
pub use standby_reads::StandbyReads;

use super::commit_order;
use crate::cluster::metadata::{map, part};
use crate::cluster::participant::{self, relay};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::ExecFlags;
use crate::pg::memory::exhaustion;
use crate::pg::node::Ref;
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::callbacks::{self, Event, SubEvent};
use crate::pg::transaction::ids::SubXid;
use crate::pg::transaction::query_snapshot::{self, RetainedSnapshot};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use crate::pg::transaction::visible_set::VisibleSet;
use crate::pg::{pg_sys, server};
use pgrx::pg_guard;
use reader::Taken;
use std::cell::Cell;
use std::rc::Rc;
use tables::Tables;

/// The lifetime of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// READ COMMITTED.
    Statement,
    /// REPEATABLE READ.
    Transaction,
    /// The same, with conflict detection.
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
}

/// Once, in `_PG_init`.
pub fn register(reader: reads::Reader) {
    let _ = reads::READER.set(reader);
    let _ = participant::IMPORT_HANDLER.set(|text| held::import(&text));
    query_snapshot::register();
    crate::pg::server::shmem::register(&gate::AREA);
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
    if !map::is_absent() || fixed::is_used() || held::is_any() || gate::is_reader() {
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
            release::forget();
            reader::forget();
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

/// Whether [`before_start`] has to be called for a query. Raises nothing.
#[inline]
pub fn may_concern(flags: i32) -> bool {
    let is_first = || state::uses_transaction_snapshot() && !fixed::is_used();
    (!map::is_absent() || PLANNED_PART.get() || is_first()) && !ExecFlags(flags).is_explain_only()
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
    if PLANNED_PART.get() {
        part::check_plan(query.plan()).or_raise();
    }
    let held = held::apply(query).or_raise();
    let is_nested = held.is_none() && running::is_complete(query.snapshot);
    let reads = (is_nested && PLANNED.get()).then(|| Reads::of(query).or_raise());
    if let Some(reads) = &reads {
        foresight::check(query, reads).or_raise();
    }
    let point = find_point(query, held, reads).or_raise();
    let is_complete = held.is_none() && !is_nested && foresight::is_complete(query, point.is_some());
    let mut entry = 0;
    if point.is_some() || is_complete {
        // SAFETY: the query keeps its local snapshot until after ExecutorEnd, which drops the registration.
        entry = unsafe { running::add(query.snapshot, point, is_complete) };
    }
    Start { entry, has_held_snapshot: held.is_some() }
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

/// `held` is the number of the snapshot that a fragment has been given. `reads` are the query's, if they are known already.
fn find_point(
    query: StartingQuery,
    held: Option<i64>,
    reads: Option<Reads>,
) -> Result<Option<Rc<DistributedSnapshot>>, OrochiError> {
    if server::process::is_parallel_worker() || server::in_recovery() {
        fixed::note_use();
        return Ok(None);
    }
    let inherited = match held {
        Some(number) => running::numbered(number).map(|(own, _)| own).or_else(|| {
            (is_shareable() && relay::is_active()).then(|| Rc::new(DistributedSnapshot::inherited(number)))
        }),
        None => point(query.snapshot),
    };
    let scanned = || Tables::scanned(query.plan());
    if inherited.is_some() || !query.has_replaceable_snapshot() && !is_transaction_incomplete() {
        query.snap().map_or(Ok(()), |snapshot| reader::extend(snapshot, scanned))?;
        return Ok(inherited);
    }
    let is_ordered = held.is_none() && !state::in_parallel_mode() && commit_order::is_active()?;
    // The server may join a cluster during the transaction.
    if !is_ordered {
        fixed::note_use();
    }
    let is_incomplete = is_ordered && is_transaction_incomplete();
    let knows_reads = PLANNED.get() || is_incomplete;
    let reads = match reads {
        Some(reads) => reads,
        None if knows_reads => Reads::of(query)?,
        None => Reads::default(),
    };
    let local = || if reads.here || !knows_reads { scanned() } else { Tables::of_functions(query.plan()) };
    if is_incomplete {
        let is_nested = server::backend::active_portal()
            .is_some_and(|portal| portal.text != query.sourceText || portal.is_from_function || portal.is_cursor);
        if fixed::cover(&reads, local(), is_nested && !server::backend::in_foreign_key_query())? {
            query.snap().into_iter().for_each(follow_transaction);
        }
    }
    let is_distributed = reads.needs_distributed_snapshot() && query.has_replaceable_snapshot();
    let (taken, synchronized) = is_distributed.then(|| DistributedSnapshot::take(&reads)).transpose()?.unzip();
    let is_renewable = is_ordered && isolation() == Isolation::Statement && query.has_private_snapshot();
    match (synchronized.flatten(), query.snap()) {
        (Some(snapshot), _) if held.is_none() => query.advance_snapshot(snapshot),
        (Some(unused), _) => unused.release(),
        // EXECUTE and functions take their snapshot before they wait for locks, and it cannot be renewed from here on.
        (None, _) if is_renewable && taken.is_some() => renew_for(query, &Tables::of_statement(&reads))?,
        (None, Some(snapshot)) if is_renewable && snapshot.label() == 0 => {
            replacement(snapshot, local)?.into_iter().for_each(|taken| query.advance_snapshot(taken.retain()));
        }
        (None, snapshot) => snapshot.map_or(Ok(()), |snapshot| reader::extend(snapshot, local))?,
    }
    Ok(taken.map(Rc::new))
}

/// Updates a copy of the transaction's snapshot, which the calling query may share.
fn follow_transaction(copy: Snap) {
    let snapshot = RetainedSnapshot::of_transaction().snap();
    VisibleSet::of(snapshot).overwrite(copy);
    copy.set_label(snapshot.label());
}

/// What a READ COMMITTED statement on this node alone has to use instead of its ordinary snapshot, if anything.
///
/// The label keeps later queries of a STABLE function or a rule, which get the same snapshot, from replacing it again.
fn replacement(snapshot: Snap, tables: impl FnOnce() -> Tables) -> Result<Option<Taken>, OrochiError> {
    if !participant::wants_consistent_reads() || commit_order::is_prefix(snapshot) {
        snapshot.set_label(reader::COMPLETE);
        return Ok(None);
    }
    let tables = tables();
    (!tables.is_empty()).then(|| Taken::here(&tables)).transpose()
}

/// Gives a READ COMMITTED query on this node alone a new snapshot.
pub fn renew(query: StartingQuery) -> Result<(), OrochiError> {
    renew_for(query, &Tables::scanned(query.plan()))
}

fn renew_for(query: StartingQuery, tables: &Tables) -> Result<(), OrochiError> {
    query.advance_snapshot(match participant::wants_consistent_reads() && commit_order::is_active()? {
        true => Taken::here(tables)?.retain(),
        false => RetainedSnapshot::take(),
    });
    Ok(())
}

/// Prepares the active snapshot for a COPY TO that reads a locked table without a query.
pub fn before_copy(table: pg_sys::Oid) {
    let Some(snapshot) = Snap::active().filter(|_| commit_order::is_active().or_raise()) else { return };
    let tables = || Tables::one(table);
    if isolation() == Isolation::Statement && snapshot.label() == 0 {
        replacement(snapshot, tables).or_raise().into_iter().for_each(|taken| taken.overwrite(snapshot));
    } else if is_transaction_incomplete() && fixed::cover(&Reads::default(), tables(), false).or_raise() {
        follow_transaction(snapshot);
    }
    reader::extend(snapshot, tables).or_raise();
}
