//! How statements get past the cutover of a shard move without an error.
//!
//! The cutover locks the group's tables exclusively on all nodes, so no statement spans it. Under load it would never get these locks: a
//! transaction that holds one on its coordinator would queue behind the cutover on another node. So it first closes a *gate* on each node.
//! Transactions that have used the group pass and finish. New ones wait in the planner, without their locks on the group's tables.
//! Only progress depends on the gate; correctness comes from the table locks.
//!
//! Raft records the result after the cutover has committed. In between, statements wait for the new map.

use super::cache::{self, Table};
use crate::cluster::connection::participant;
use crate::cluster::map::moves::Move;
use crate::cluster::map::{self, ClusterMap};
use crate::pg::access::row_scan;
use crate::pg::catalog::{caches, lookup};
use crate::pg::compat::locks::holds_row_exclusive;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::process;
use crate::pg::storage::locks::{self, Lock};
use crate::pg::transaction::callbacks::{self, Event};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::Cell;
use std::ffi::CStr;
use std::rc::Rc;
use std::sync::Once;
use std::time::{Duration, Instant};

const GATE_LOCK_CLASS: u16 = 84;
/// Longer than a Raft election.
const MAP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

thread_local! {
    /// The transaction has used the moving group.
    static HAS_PASSED: Cell<bool> = const { Cell::new(false) };
    /// It has planned behind a closed gate, which the next transaction must not bypass with the cached plan.
    static MUST_REPLAN: Cell<bool> = const { Cell::new(false) };
}

fn gate() -> Lock {
    Lock::advisory(GATE_LOCK_CLASS)
}

/// Closes this node's gate until the end of the transaction, and sends cached plans on these tables back to the planner.
pub fn close_gate(tables: &[Oid]) {
    gate().acquire(LockMode::Exclusive);
    tables.iter().copied().for_each(caches::invalidate_relation_now);
}

fn moving_group() -> Option<String> {
    Some(map::current().ok()??.moves.running()?.group.clone())
}

/// # Safety
/// `query` must be what the planner is called with.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_planning(query: *mut pg_sys::Query) {
    if moving_group().is_some() {
        // SAFETY: the query lives until it is planned.
        let levels = unsafe { Ref::of(query) }.levels();
        let entries = levels.into_iter().flat_map(|level| level.entries());
        let tables = entries.filter_map(|entry| entry.relation());
        pass_gate(tables.collect()).or_raise();
    }
}

/// For tables that the planner finds by itself, as in inlined functions.
#[pg_guard]
pub extern "C-unwind" fn before_expanding(table: Oid) {
    if let Some(table) = moving_group().and_then(|_| cache::get(table)) {
        settled_map_for(&table).or_raise();
    }
}

/// Waits for a cutover that concerns the locked tables of a statement.
pub(super) fn pass_gate(mut tables: Vec<Oid>) -> Result<(), OrochiError> {
    let Some(group) = moving_group() else { return Ok(()) };
    tables.retain(|table| cache::get(*table).is_some_and(|table| table.group() == Some(&group)));
    tables.sort_by_key(|table| table.to_u32());
    tables.dedup();
    if !tables.is_empty()
        && (!participant::is_active() || participant::owns_transactions())
        && gate().is_held_by_others()
    {
        let columns = || tables.iter().copied().map(column_types).collect::<Vec<_>>();
        let before = columns();
        let wait = || {
            gate().acquire(LockMode::Share);
            gate().release(LockMode::Share);
        };
        if HAS_PASSED.get() || process::is_parallel_worker() || !locks::without_table_locks(&tables, wait) {
            MUST_REPLAN.set(true);
        } else if columns() != before {
            return Err(not_switched(&group, "A table was altered while the statement waited for the move."));
        }
    }
    tables.into_iter().filter_map(cache::get).try_for_each(|table| settled_map_for(&table).map(drop))
}

/// What an analyzed statement relies on. `None` if the table was dropped or undistributed.
fn column_types(table: Oid) -> Option<Vec<(Oid, i32, Oid)>> {
    let open = OpenRel::if_exists(table).filter(|_| cache::get(table).is_some_and(|table| table.group().is_some()))?;
    let columns = open.rel().descriptor().attributes();
    Some(columns.iter().map(|column| (column.atttypid, column.atttypmod, column.attcollation)).collect())
}

/// Like [`settled_map`], for a locked table that the transaction is about to use.
pub(super) fn settled_map_for(table: &Table) -> Result<Option<Rc<ClusterMap>>, OrochiError> {
    let map = map::current()?;
    let running = map.as_ref().and_then(|map| map.moves.running());
    let Some(running) = running.filter(|running| table.group() == Some(&running.group)) else { return Ok(map) };
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| callbacks::register(at_transaction_event));
    HAS_PASSED.set(true);
    if table.precedes_cutover.get() != Some(running.token()) && has_committed(running) {
        return if is_own_transaction() { Ok(map) } else { settled_map(&running.group) };
    }
    table.precedes_cutover.set(Some(running.token()));
    Ok(map)
}

/// Whether this transaction is the cutover, which sees its own record when it replays changes into an unsharded table.
fn is_own_transaction() -> bool {
    let Some(table) = internal_table(c"shard_cutover", LockMode::AccessShare) else { return false };
    holds_row_exclusive(table.rel().oid())
}

/// The cluster map, once it reflects every cutover in a group that has committed on this node.
pub fn settled_map(group: &str) -> Result<Option<Rc<ClusterMap>>, OrochiError> {
    let deadline = Instant::now() + MAP_TIMEOUT;
    loop {
        let map = map::current()?;
        let running = map.as_ref().and_then(|map| map.moves.running());
        if !running.is_some_and(|running| running.group == group && has_committed(running)) {
            return Ok(map);
        }
        if Instant::now() > deadline {
            return Err(not_switched(
                group,
                "The move has committed, but this node has not received the new cluster map.",
            ));
        }
        process::wait(POLL_INTERVAL);
    }
}

fn not_switched(group: &str, detail: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("could not use co-location group \"{group}\" during a shard move"),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: detail.into(),
        hint: Some("Retry the transaction. If the error persists, check orochi.cluster_health()."),
    }
}

/// A table in `orochi_internal`; `None` before ALTER EXTENSION UPDATE has created it.
pub fn internal_table(name: &CStr, lock: LockMode) -> Option<OpenRel> {
    lookup::relation(c"orochi_internal", name).map(|table| OpenRel::table(table, lock))
}

/// Whether the cutover of a move has committed on this node, whatever the transaction's snapshot is. Waits for one that is prepared.
pub fn has_committed(running: &Move) -> bool {
    let lock = LockMode::RowShare;
    let Some(table) = internal_table(c"shard_cutover", lock) else { return false };
    let mut is_found = false;
    let Ok(()) = row_scan::for_each_row(table.rel(), Snap::latest(), None, |values, _| {
        is_found |= values.first() == Some(&running.token().into());
        Ok::<_, std::convert::Infallible>(())
    });
    table.unlock(lock);
    is_found
}

#[pg_guard]
extern "C-unwind" fn at_transaction_event(event: Event) {
    if matches!(event, Event::Commit | Event::Abort | Event::Prepare) {
        HAS_PASSED.set(false);
        if MUST_REPLAN.take() {
            caches::invalidate_plans();
        }
    }
}
