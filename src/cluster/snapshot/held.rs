//! The participant's side of a distributed snapshot: takes a snapshot and holds it for the coordinator's later reads.

use super::gate;
use crate::cluster::connection::relay::visibility::{SNAPSHOT_IN_USE, issuer};
use crate::cluster::part;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::tracked_local;
use crate::pg::node::{c_string, field};
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::query_snapshot::{self, RetainedSnapshot};
use pgrx::prelude::*;
use std::cell::RefCell;

/// The snapshots of the transaction.
#[derive(Default)]
struct Held {
    /// By their numbers.
    snapshots: Vec<(i64, RetainedSnapshot)>,
    /// The mark counter when the last snapshot was taken.
    marks: u64,
}

tracked_local! {
    static HELD: RefCell<Held> = RefCell::default();
}

/// Whether there are any.
pub fn is_any() -> bool {
    HELD.is_used() && HELD.with_borrow(|held| !held.snapshots.is_empty())
}

/// The transaction is about to commit, or is over.
pub fn forget(is_over: bool) {
    for (_, snapshot) in HELD.take().snapshots {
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
    let marks = if is_plain { gate::marks() } else { gate::wait_for_marks().or_raise() };
    if !is_plain && super::isolation() == super::Isolation::Transaction {
        query_snapshot::renew_transaction_snapshot();
        return HELD.with_borrow_mut(|held| held.marks = marks);
    }
    let others: Vec<i64> = others.iter().flatten().collect();
    let unused = HELD.with_borrow_mut(|held| {
        held.snapshots
            .extract_if(.., |(old, _)| issuer(*old) == issuer(number) && !others.contains(old))
            .collect::<Vec<_>>()
    });
    unused.into_iter().for_each(|(_, snapshot)| snapshot.release());
    let snapshot = if is_plain { RetainedSnapshot::of_statement() } else { RetainedSnapshot::take() };
    HELD.with_borrow_mut(|held| {
        held.snapshots.push((number, snapshot));
        held.marks = marks;
        SNAPSHOT_IN_USE.set(number);
    });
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
        let is_consistent = held.marks == gate::marks();
        if is_consistent {
            gate::leave();
        }
        is_consistent
    })
}

/// Gives a query that is about to start the snapshot in use, if it asks for that. Returns whether it does.
pub fn apply(query: StartingQuery) -> Result<bool, OrochiError> {
    if !is_requested(query) {
        return Ok(false);
    }
    let found =
        HELD.with_borrow(|held| held.snapshots.iter().find(|(number, _)| *number == SNAPSHOT_IN_USE.get()).copied());
    let (_, snapshot) = found.ok_or_else(|| OrochiError::Internal("the query's snapshot is no longer held".into()))?;
    if !query.has_replaceable_snapshot() {
        return Err(OrochiError::Internal("a query has no snapshot".into()));
    }
    query.set_snapshot(snapshot);
    Ok(true)
}

/// Whether a query's aliases ask for a held snapshot. Raises nothing.
fn is_requested(query: StartingQuery) -> bool {
    let mut names =
        query.plan().entries().filter_map(|entry| field!(entry.eref).and_then(|alias| c_string!(alias.aliasname)));
    names.any(|name| part::is_by_snapshot(name.to_bytes()))
}
