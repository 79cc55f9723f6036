//! How statements get past the cutover of a shard move without an error.
//!
//! The cutover locks the group's tables exclusively on all nodes, so no statement spans it. Under load it would never get these locks: a
//! transaction that holds one on its coordinator would queue behind the cutover on another node. So it first closes a *gate* on each node.
//! Transactions that have used the group pass and finish. New ones wait in the planner, without their locks on the group's tables.
//! Only progress depends on the gate; correctness comes from the table locks.
//!
//! Raft records the result after the cutover has committed. In between, statements wait for the new map. A resharding needs no new map.

use super::cache::{self, Table};
use crate::cluster::metadata::map::moves::{Move, Origin};
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::cluster::participant;
use crate::pg::access::row_scan;
use crate::pg::catalog::{RelKind, caches, lookup, relations};
use crate::pg::compat::locks::holds_row_exclusive;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{Ref, set};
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
    /// It has waited at the gate, so a table may have become partitioned since its statements were analyzed.
    static HAS_WAITED: Cell<bool> = const { Cell::new(false) };
}

fn gate() -> Lock {
    Lock::advisory(GATE_LOCK_CLASS)
}

/// Closes this node's gate until the end of the transaction, and sends cached plans on these tables back to the planner.
pub fn close_gate(tables: &[Oid]) {
    gate().acquire(LockMode::Exclusive);
    tables.iter().copied().for_each(caches::invalidate_relation_now);
}

fn map_during_move() -> Option<Rc<ClusterMap>> {
    map::current().ok()?.filter(|map| map.moves.running().is_some())
}

/// The local tables of this node that are being distributed.
fn local_tables(map: &ClusterMap) -> &[u32] {
    match map.moves.running().filter(|running| running.source == map.me).and_then(Move::origin) {
        Some(Origin::Local { tables, .. }) => tables,
        _ => &[],
    }
}

/// Refuses DDL on such a table or its indexes. It would block queries while it waits, and then change only this node.
pub fn forbid_local_ddl(relations: impl Iterator<Item = Oid>) -> Result<(), OrochiError> {
    let Some(map) = map_during_move() else { return Ok(()) };
    let mut tables = relations.map(|relation| lookup::index_table(relation).unwrap_or(relation));
    let Some(table) = tables.find(|table| local_tables(&map).contains(&table.to_u32())) else { return Ok(()) };
    Err(OrochiError::OperationFailed {
        what: format!("cannot change table {}", relations::sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
        detail: "It is being distributed.".into(),
        hint: Some("Watch orochi.shard_moves(), or call orochi.cancel_shard_moves()."),
    })
}

/// Must precede setting any flag that [`at_transaction_event`] resets.
fn register_callback() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| callbacks::register(at_transaction_event));
}

/// Records that the transaction has used a moving table, and so must keep its locks.
pub fn mark_passed() {
    register_callback();
    HAS_PASSED.set(true);
}

/// The same if a plan uses a local table that is being distributed.
pub(super) fn note_local_tables(plan: Ref<pg_sys::PlannedStmt>) {
    if map_during_move()
        .is_some_and(|map| plan.entries().any(|entry| local_tables(&map).contains(&entry.relid.to_u32())))
    {
        mark_passed();
    }
}

/// # Safety
/// `query` must be what the planner is called with.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_planning(query: *mut pg_sys::Query) {
    if map_during_move().is_some() || HAS_WAITED.get() {
        // SAFETY: the query lives until it is planned.
        let levels = unsafe { Ref::of(query) }.levels();
        let entries = || levels.iter().flat_map(|level| level.entries()).filter(|entry| entry.is_relation());
        pass_gate(entries().map(|entry| entry.relid).collect()).or_raise();
        for entry in entries().filter(|entry| HAS_WAITED.get() && entry.relation_kind() == RelKind::TABLE) {
            set!(entry, relkind = RelKind::of(entry.relid).raw());
        }
    }
}

/// For tables that the planner finds by itself, as in inlined functions.
#[pg_guard]
pub extern "C-unwind" fn before_expanding(table: Oid) {
    if let Some(table) = map_during_move().and_then(|_| cache::get(table)) {
        settled_map_for(&table).or_raise();
    }
}

/// Waits for a cutover that concerns the locked tables of a statement.
pub(super) fn pass_gate(mut tables: Vec<Oid>) -> Result<(), OrochiError> {
    let Some(map) = map_during_move() else { return Ok(()) };
    let Some(running) = map.moves.running() else { return Ok(()) };
    let is_local = |table: Oid| local_tables(&map).contains(&table.to_u32());
    let is_in = |table, group| cache::get(table).is_some_and(|table| table.group() == Some(group));
    tables.retain(|table| is_local(*table) || running.source_group().is_some_and(|group| is_in(*table, group)));
    if tables.is_empty() {
        return Ok(());
    }
    tables.sort_by_key(|table| table.to_u32());
    tables.dedup();
    if (!participant::is_active() || participant::owns_transactions()) && gate().is_held_by_others() {
        register_callback();
        let columns = || tables.iter().map(|table| column_types(*table, is_local(*table))).collect::<Vec<_>>();
        let before = columns();
        let wait = || {
            gate().acquire(LockMode::Share);
            gate().release(LockMode::Share);
            HAS_WAITED.set(true);
        };
        if HAS_PASSED.get() || process::is_parallel_worker() || !locks::without_table_locks(&tables, wait) {
            MUST_REPLAN.set(true);
        } else if columns() != before {
            return Err(not_switched(&running.group, "A table was altered while the statement waited for the move."));
        }
    }
    mark_passed();
    tables.into_iter().filter_map(cache::get).try_for_each(|table| settled_map_for(&table).map(drop))
}

/// What an analyzed statement relies on. `None` if the table was dropped or undistributed.
fn column_types(table: Oid, was_local: bool) -> Option<Vec<(Oid, i32, Oid)>> {
    let open = OpenRel::locked(table)
        .filter(|_| was_local || cache::get(table).is_some_and(|table| table.group().is_some()))?;
    let columns = open.rel().descriptor().attributes();
    Some(columns.iter().map(|column| (column.atttypid, column.atttypmod, column.attcollation)).collect())
}

/// Like [`settled_map`], for a locked table that the transaction is about to use.
pub(super) fn settled_map_for(table: &Table) -> Result<Option<Rc<ClusterMap>>, OrochiError> {
    let map = map::current()?;
    let running = map.as_ref().and_then(|map| map.moves.running());
    let is_moving = |running: &&Move| table.group().is_some() && table.group() == running.source_group();
    let Some(running) = running.filter(is_moving) else { return Ok(map) };
    mark_passed();
    if running.resharding.is_some() {
        return Ok(map);
    }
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
        if !running
            .is_some_and(|running| running.group == group && running.resharding.is_none() && has_committed(running))
        {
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
        Ok::<_, !>(())
    });
    table.unlock(lock);
    is_found
}

#[pg_guard]
extern "C-unwind" fn at_transaction_event(event: Event) {
    if matches!(event, Event::Commit | Event::Abort | Event::Prepare) {
        HAS_PASSED.set(false);
        HAS_WAITED.set(false);
        if MUST_REPLAN.take() {
            caches::invalidate_plans();
        }
    }
}
