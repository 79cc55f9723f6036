//! Chunk creation.
//!
//! A session cannot attach a partition to a table that it is writing to, and if it could, other writers would wait for
//! its commit. A background worker therefore creates the chunk and commits immediately (docs/guides/hypertables.md).

use super::definition::{Definition, TimeColumn};
use super::key::Kind;
use super::span::{Coverage, Span};
use super::{chunk_requests, created};
use crate::cluster::moves::capture;
use crate::monitor::counters::{self, Counter};
use crate::partitioning::part;
use crate::pg::access::relation;
use crate::pg::catalog::privileges;
use crate::pg::memory::ScratchContext;
use crate::pg::partition::frozen_partitions::FrozenPartitions;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::{LockMode, OpenRel, Rel};
use crate::workers;
use pgrx::prelude::*;

/// The background worker that creates chunks.
const CREATOR: BackgroundTask = BackgroundTask { kind: c"orochi chunk maker", function: c"orochi_chunk_main" };

/// Limits the locks that the worker holds at a time.
const CHUNKS_PER_TRANSACTION: usize = 16;

/// The worker's entry point.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_chunk_main(_argument: Datum) {
    let mut pending: Option<Vec<i64>> = None;
    background_task::serve(|[table, tick], _| {
        let table = Oid::from(table as u32);
        let pending = pending.get_or_insert_with(|| std::iter::once(tick).chain(chunk_requests::of(table)).collect());
        create(table, pending.drain(..pending.len().min(CHUNKS_PER_TRANSACTION)).as_slice());
        !pending.is_empty()
    });
}

fn failure_message(table: Rel) -> String {
    format!("could not create a chunk of hypertable \"{}\"", table.name())
}

/// Whether this transaction has altered the table or its indexes, or blocks chunk creation. A worker would miss the change, or
/// wait for this transaction.
fn is_changed_in_transaction(table: Rel) -> bool {
    table.is_locked_by_me(LockMode::ShareUpdateExclusive)
        || privileges::is_updated_in_transaction(table.oid())
        || table.index_oids().into_iter().any(privileges::is_updated_in_transaction)
}

/// Ensures that these ticks have chunks, for a statement that has the table open. Waits for concurrent creation.
pub fn ensure(table: Rel, column: TimeColumn, ticks: &[i64]) {
    // A transaction that creates a chunk itself blocks other chunk creation until it ends.
    if is_changed_in_transaction(table) || !create_in_worker(table, column, ticks) {
        create(table.oid(), ticks);
    }
    // The maintenance worker pre-creates the next chunk.
    workers::ask();
}

/// Creates the missing chunks of these ticks in a background worker; false if none is available.
pub fn create_in_worker(table: Rel, column: TimeColumn, ticks: &[i64]) -> bool {
    let request = chunk_requests::request(table.oid(), ticks);
    let mutex = relation::TableMutex::take(table);
    // The first worker creates all of them, unless no request slot was free.
    let missing = ticks.iter().filter(|tick| matches!(column.coverage(table, **tick), Coverage::Gap(_)));
    let mut offers = missing.map(|tick| CREATOR.offer([i64::from(table.oid().to_u32()), *tick]));
    let exist = offers.find(|is_created| !matches!(is_created, Ok(true))).unwrap_or(Ok(true));
    drop((mutex, request));
    exist.unwrap_or_else(|failure| failure.raise_as(failure_message(table)))
}

/// Creates the missing chunks of these ticks in each shard, in this transaction. Statements may be using the hypertable.
fn create(table: Oid, ticks: &[i64]) {
    // The lock of ATTACH PARTITION, which excludes concurrent chunk creation.
    let lock = LockMode::ShareUpdateExclusive;
    // PostgreSQL leaks over a kilobyte per existing chunk.
    let _scratch = ScratchContext::enter();
    let open = OpenRel::table(table, lock);
    let definition = Definition::required(open.rel());
    definition.column.for_each_parent(open.rel(), lock, |parent| create_in(open.rel(), &definition, parent, ticks));
}

/// Creates them in the hypertable or one of its shards, which must be locked with SHARE UPDATE EXCLUSIVE.
pub fn create_in(table: Rel, definition: &Definition, parent: Rel, ticks: &[i64]) {
    let column = TimeColumn { in_shards: false, ..definition.column };
    // Chunks of one definition are equal or disjoint.
    let mut spans: Vec<Span> = Vec::new();
    for tick in ticks {
        if let Coverage::Gap(gap) = column.coverage(parent, *tick)
            && !spans.iter().any(|span| span.has(*tick))
        {
            spans.push(definition.chunk(*tick, gap));
        }
    }
    let _frozen = (!spans.is_empty()).then(|| FrozenPartitions::new(parent));
    spans.into_iter().for_each(|span| add(table, definition, parent, span));
}

/// What follows FOR VALUES.
pub fn bound(kind: Kind, span: Span) -> String {
    let limits = kind.limits();
    let first = if span.first > limits.first { kind.literal(span.first) } else { "MINVALUE".into() };
    let next = if span.last < limits.last { kind.literal(span.last + 1) } else { "MAXVALUE".into() };
    format!("FROM ({first}) TO ({next})")
}

fn add(table: Rel, definition: &Definition, parent: Rel, span: Span) {
    let _scratch = ScratchContext::enter();
    let kind = definition.column.kind;
    let chunk = part::create(table, &parent.c_name(), &kind.suffix(span.first), definition.options.method.as_deref());
    created::note(chunk);
    part::attach(parent, chunk, &bound(kind, span));
    capture::add_chunk(chunk);
    counters::add(Counter::ChunksMade, 1);
}
