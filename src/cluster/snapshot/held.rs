//! The participant's side of a distributed snapshot: takes a snapshot and holds it for the coordinator's fragments.

use super::{Isolation, gate, isolation, running};
use crate::cluster::connection::relay::visibility::{SNAPSHOT_IN_USE, issuer};
use crate::cluster::part;
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{c_string, field};
use crate::pg::server::process;
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::query_snapshot::{self, RetainedSnapshot};
use crate::pg::transaction::state;
use pgrx::prelude::*;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The snapshots of the transaction.
#[derive(Default)]
struct Held {
    snapshots: Vec<HeldSnapshot>,
    /// For each issuer, the mark counter when its last snapshot was taken.
    marks: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy)]
struct HeldSnapshot {
    number: i64,
    snapshot: RetainedSnapshot,
    /// It did not wait for a transaction whose table locks the coordinator may have outwaited on its own node.
    may_miss_ddl: bool,
}

thread_local! {
    static HELD: RefCell<Held> = RefCell::default();
}

/// Whether there are any.
pub fn is_any() -> bool {
    HELD.with_borrow(|held| !held.snapshots.is_empty())
}

/// The transaction is about to commit, or is over.
pub fn forget(is_over: bool) {
    for HeldSnapshot { snapshot, .. } in HELD.take().snapshots {
        if !is_over {
            snapshot.release();
        }
    }
}

/// Takes a snapshot while no distributed transaction is partially committed on this node. The coordinator refers to it
/// by `number`, and still uses the `others`. A negative number requests an ordinary statement snapshot, which only
/// hides the transaction's later writes.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.take_snapshot(number bigint, others bigint[]) RETURNS void
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn take_snapshot(number: i64, others: pgrx::Array<i64>) {
    let is_plain = number < 0;
    if !is_plain {
        let marks = gate::wait_for_marks().or_raise();
        HELD.with_borrow_mut(|held| held.marks.insert(issuer(number), marks));
        if isolation() == Isolation::Transaction {
            return query_snapshot::renew_transaction_snapshot();
        }
    }
    release_unused(number, &others);
    hold(number, if is_plain { RetainedSnapshot::of_statement } else { RetainedSnapshot::take }, !is_plain);
}

/// Selects a snapshot for the following fragments, and takes it first unless it is held. If `waits` is set, it includes the distributed
/// transactions that are committing. Without `others`, none is released. Since cluster version 3.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.hold_snapshot(number bigint, others bigint[], waits boolean) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn hold_snapshot(number: Option<i64>, others: Option<pgrx::Array<i64>>, waits: Option<bool>) {
    let Some((number, waits)) = number.zip(waits) else { return };
    others.iter().for_each(|others| release_unused(number, others));
    if find(number).is_some() {
        return SNAPSHOT_IN_USE.set(number);
    }
    if waits {
        gate::wait_for_current_marks().or_raise();
    }
    hold(number, RetainedSnapshot::of_statement, waits);
}

fn release_unused(number: i64, others: &pgrx::Array<i64>) {
    let others: Vec<i64> = others.iter().flatten().collect();
    let is_unused = |old: &mut HeldSnapshot| issuer(old.number) == issuer(number) && !others.contains(&old.number);
    let unused: Vec<_> = HELD.with_borrow_mut(|held| held.snapshots.extract_if(.., is_unused).collect());
    unused.into_iter().for_each(|old| old.snapshot.release());
}

fn hold(number: i64, take: fn() -> RetainedSnapshot, has_waited: bool) {
    let may_miss_ddl = !has_waited && isolation() == Isolation::Statement && gate::is_marked();
    // Reserves the command ID for the statement's own writes. There are none in parallel mode.
    if !state::in_parallel_mode() {
        Cid::for_write();
    }
    let new = HeldSnapshot { number, snapshot: take(), may_miss_ddl };
    HELD.with_borrow_mut(|held| held.snapshots.push(new));
    SNAPSHOT_IN_USE.set(number);
}

/// A snapshot that is held for another backend, or that of an own statement.
fn find(number: i64) -> Option<HeldSnapshot> {
    let own = || running::numbered(number).map(|(_, snapshot)| HeldSnapshot { number, snapshot, may_miss_ddl: false });
    HELD.with_borrow(|held| held.snapshots.iter().find(|held| held.number == number).copied()).or_else(own)
}

fn in_use() -> Result<HeldSnapshot, OrochiError> {
    find(SNAPSHOT_IN_USE.get()).ok_or_else(|| OrochiError::Internal("the query's snapshot is no longer held".into()))
}

pub fn command_id_in_use() -> Result<Cid, OrochiError> {
    Ok(in_use()?.snapshot.snap().command())
}

/// Selects the held snapshot for the following fragments. Returns false if a distributed transaction has been marked
/// since the last snapshot was taken.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.use_snapshot(number bigint) RETURNS boolean
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn use_snapshot(number: i64) -> bool {
    HELD.with_borrow_mut(|held| {
        SNAPSHOT_IN_USE.set(number);
        let is_consistent = held.marks.get(&issuer(number)) == Some(&gate::marks());
        if is_consistent {
            gate::leave();
        }
        is_consistent
    })
}

/// Gives a query that is about to start the snapshot in use, if it asks for that. Returns the snapshot's number.
pub fn apply(query: StartingQuery) -> Result<Option<i64>, OrochiError> {
    if process::is_parallel_worker() || !is_requested(query) {
        return Ok(None);
    }
    let HeldSnapshot { number, snapshot, may_miss_ddl } = in_use()?;
    if !query.has_replaceable_snapshot() {
        return Err(OrochiError::Internal("a query has no snapshot".into()));
    }
    let mut tables = query.plan().entries().filter_map(|entry| entry.relation());
    if may_miss_ddl && let Some(table) = tables.find(|table| relations::is_rewritten_since(*table, snapshot.snap())) {
        return Err(OrochiError::RewrittenSince { relation: relations::sql_name(table) });
    }
    query.set_snapshot(snapshot);
    Ok(Some(number))
}

/// Whether a query's aliases ask for a held snapshot. Raises nothing.
fn is_requested(query: StartingQuery) -> bool {
    let mut names =
        query.plan().entries().filter_map(|entry| field!(entry.eref).and_then(|alias| c_string!(alias.aliasname)));
    names.any(|name| part::is_by_snapshot(name.to_bytes()))
}
