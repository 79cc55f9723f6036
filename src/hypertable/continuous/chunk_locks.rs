//! Locks the chunks of stale buckets before a query's snapshot is final.
//!
//! These buckets are planned during execution. TRUNCATE and table rewrites are not MVCC-safe, so a query that waited for one
//! at that point would miss the chunk's rows.

use super::aggregate::Aggregate;
use super::ranges::Ranges;
use super::state;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::placement;
use crate::cluster::transaction::snapshot::{self, Isolation};
use crate::hypertable::definition::TimeColumn;
use crate::hypertable::span::Span;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::error::OrochiError;
use crate::pg::executor::tables_in_use::{self, Partitions};
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{NodeList, Planner, Ref, field};
use crate::pg::pg_sys::{List, Oid, PlannedStmt, QueryDesc};
use crate::pg::storage::locks;
use crate::pg::transaction::query_snapshot;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, compat, partition};
use pgrx::{PgSqlErrorCode, pg_guard};

/// Notes in a plan that it is expected to read these buckets.
pub fn record(root: Planner, aggregate: &Aggregate, buckets: Span) {
    let halves = [buckets.first, buckets.last].into_iter().flat_map(|tick| [(tick >> 32) as u32, tick as u32]);
    for value in std::iter::once(aggregate.storage.to_u32()).chain(halves) {
        plan_notes::record(root, Note::AggregateRead, value);
    }
}

/// Returns this node's chunks that overlap `times`.
fn lock_chunks(table: Oid, times: &Ranges) -> Vec<Oid> {
    let (open, mut chunks) = (OpenRel::table(table, LockMode::AccessShare), Vec::new());
    if let Some(column) = TimeColumn::of(open.rel()) {
        column.for_each_parent(open.rel(), LockMode::AccessShare, |parent| {
            let needed = |range: &partition::Range| {
                times.overlaps(column.kind.bucket_span(column.span(range.first, range.next)))
            };
            chunks.extend(partition::ranges(parent).into_iter().filter(needed).map(|range| range.partition));
        });
    }
    for chunk in &chunks {
        locks::lock_relation(*chunk, LockMode::AccessShare);
    }
    chunks
}

fn lock_sources(aggregate: &Aggregate, buckets: &Ranges) -> Vec<Oid> {
    let stale = if aggregate.materialized_only { Ranges::default() } else { state::locally_stale(aggregate, buckets) };
    match &aggregate.shape().parent {
        _ if stale.is_empty() => Vec::new(),
        None => lock_chunks(aggregate.shape().hypertable, &stale),
        Some(parent) => {
            let below = stale.spans().map(|span| parent.shape().buckets.starting_in(span)).collect();
            [lock_chunks(parent.storage, &stale), lock_sources(parent, &below)].concat()
        }
    }
}

/// Returns the OIDs of the tables that stale buckets need, for [`after_start`].
///
/// # Safety
/// `query` must be about to start.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_start(query: *mut QueryDesc) -> *mut List {
    // SAFETY: the query has a plan, and a registered snapshot if it reads tables. Nothing has used that yet.
    unsafe {
        let notes: Vec<_> = plan_notes::values(Ref::of((*query).plannedstmt), Note::AggregateRead).collect();
        if notes.is_empty() || snapshot::isolation() != Isolation::Statement {
            return std::ptr::null_mut();
        }
        let can_renew = !query_snapshot::is_shared(query);
        let lock = |note: &[u32; 5]| {
            let tick = |index: usize| i64::from(note[index]) << 32 | i64::from(note[index + 1]);
            let aggregate = Aggregate::of_part(note[0].into())?;
            Some(lock_sources(&aggregate, &Span { first: tick(1), last: tick(3) }.into()))
        };
        // A newer snapshot may have more stale buckets. This ends, because a locked chunk is not rewritten again.
        loop {
            let tables = Vec::from_iter(notes.as_chunks().0.iter().filter_map(lock).flatten());
            let is_rewritten = |table: &Oid| relations::is_rewritten_since(*table, Snap::new((*query).snapshot));
            if !can_renew || !tables.iter().any(is_rewritten) || !placement::renew_snapshot(query) {
                return NodeList::of_oids(tables).raw();
            }
        }
    }
}

/// Protects those tables from the session's own DDL, which their locks do not stop.
///
/// # Safety
/// `query` must have started, and `tables` be the result of [`before_start`].
#[pg_guard]
pub unsafe extern "C-unwind" fn after_start(query: *mut QueryDesc, tables: *mut List) {
    // SAFETY: the ExecutorStart hook passes its descriptor, and the list of OIDs is in its memory context.
    let (query, tables) = unsafe { (Ref::of(query), compat::oid_list(tables)) };
    let Some((executor, plan)) = query.executor().zip(field!(query.plannedstmt)) else { return };
    tables_in_use::protect(executor, tables, Partitions::Listed);
    let storages = plan_notes::values(plan, Note::AggregateRead).step_by(5);
    for aggregate in storages.filter_map(|storage| Aggregate::of_part(storage.into())) {
        let shape = aggregate.shape();
        // An older snapshot, or another node's part of the log, may have other stale buckets.
        let is_uncertain =
            snapshot::isolation() != Isolation::Statement || Distribution::of(shape.hypertable).is_some();
        let mut whole = shape.joined.clone();
        if is_uncertain {
            let below = std::iter::successors(shape.parent.as_deref(), |level| level.shape().parent.as_deref());
            whole.extend(below.map(|level| level.storage).chain([shape.hypertable]));
        }
        tables_in_use::protect(executor, whole, Partitions::All);
    }
}

/// For a plan that computes stale buckets, in case [`before_start`] has not foreseen a chunk or could not renew the snapshot.
pub fn check(aggregate: &Aggregate, plan: Ref<PlannedStmt>, snapshot: Snap) -> Result<(), OrochiError> {
    tables_in_use::check_own_rewrites(plan, snapshot)?;
    // At the other levels, the defining query would see the same.
    if snapshot::isolation() != Isolation::Statement {
        return Ok(());
    }
    let mut tables = plan.entries().map(|entry| entry.relid);
    let Some(chunk) = tables.find(|table| relations::is_rewritten_since(*table, snapshot)) else { return Ok(()) };
    Err(OrochiError::OperationFailed {
        what: format!("could not read continuous aggregate {}", aggregate.name()),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: format!("{} was truncated or rewritten after the statement's snapshot.", sql_name(chunk)),
        hint: Some("Retry the transaction."),
    })
}
