//! Chunk creation.
//!
//! A session cannot attach a partition to a table that it is writing to, and if it could, other writers would wait for
//! its commit. A background worker therefore creates the chunk and commits immediately (docs/guides/hypertables.md).

use super::definition::{Definition, TimeColumn};
use super::span::{Place, Span};
use super::{chunk_requests, created};
use crate::cluster::moves::capture;
use crate::monitor::counters::{self, Counter};
use crate::partitioning::part;
use crate::pg::access::relation;
use crate::pg::catalog::privileges;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::partition::frozen_partitions::FrozenPartitions;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::{LockMode, OpenRel, Rel};
use crate::workers;
use pgrx::prelude::*;

/// The process that makes a chunk.
const MAKER: BackgroundTask = BackgroundTask { kind: c"orochi chunk maker", function: c"orochi_chunk_main" };

/// Chunks that it makes in one transaction, which keeps their locks.
const IN_ONE_TRANSACTION: usize = 16;

/// Entry function of that process.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_chunk_main(_argument: pg_sys::Datum) {
    let mut wanted: Option<Vec<i64>> = None;
    background_task::serve(|[table, tick], _| {
        let table = Oid::from(table as u32);
        let wanted = wanted.get_or_insert_with(|| std::iter::once(tick).chain(chunk_requests::of(table)).collect());
        make(table, wanted.drain(..wanted.len().min(IN_ONE_TRANSACTION)).as_slice());
        !wanted.is_empty()
    });
}

fn not_made(table: Rel) -> String {
    format!("could not create a chunk of hypertable \"{}\"", table.name())
}

/// Whether this transaction has changed the table or its indexes, or keeps others from making chunks. A process that was to make one would not see the change, or wait for this transaction.
fn is_changed_by_me(table: Rel) -> bool {
    table.is_locked_by_me(LockMode::ShareUpdateExclusive)
        || privileges::changed_by_me(table.oid())
        || table.index_oids().into_iter().any(privileges::changed_by_me)
}

/// Sees to it that some ticks have chunks, for a statement that has the table open. Waits for others who make them.
pub fn provide(table: Rel, column: TimeColumn, ticks: &[i64]) {
    // Others who need a new chunk wait for the end of a transaction that has made one itself.
    if is_changed_by_me(table) || !order(table, column, ticks) {
        make(table.oid(), ticks);
    }
    // Somebody has to make the next one in time.
    workers::ask();
}

/// Has a process make the chunks of some ticks, unless they are there already; false if no process can.
pub fn order(table: Rel, column: TimeColumn, ticks: &[i64]) -> bool {
    let request = chunk_requests::request(table.oid(), ticks);
    let turn = relation::TableMutex::take(table);
    // The first process makes all, unless there was no room for the request.
    let missing = ticks.iter().filter(|tick| matches!(column.place_in(table, **tick), Place::Gap(_)));
    let mut offers = missing.map(|tick| MAKER.offer([i64::from(table.oid().to_u32()), *tick]));
    let is_there = offers.find(|is_made| !matches!(is_made, Ok(true))).unwrap_or(Ok(true));
    drop((turn, request));
    is_there.unwrap_or_else(|failure| failure.raise_as(not_made(table)))
}

/// Makes the chunks of some ticks in this transaction, in each shard, unless they are there already. Statements may be using the hypertable.
fn make(table: Oid, ticks: &[i64]) {
    // As ATTACH PARTITION does it, so that nobody else makes a chunk meanwhile.
    let lock = LockMode::ShareUpdateExclusive;
    // PostgreSQL leaves over a kilobyte behind for each chunk that there is.
    let _scratch = ScratchContext::enter();
    let open = OpenRel::table(table, lock);
    let definition = Definition::required(open.rel());
    definition.column.for_each_parent(open.rel(), lock, |parent| make_in(open.rel(), &definition, parent, ticks));
}

/// Makes them in the hypertable itself or in one of its shards, which are locked that way.
pub fn make_in(table: Rel, definition: &Definition, parent: Rel, ticks: &[i64]) {
    let column = TimeColumn { in_shards: false, ..definition.column };
    // Chunks of one definition are the same or have nothing in common.
    let mut spans: Vec<Span> = Vec::new();
    for tick in ticks {
        if let Place::Gap(gap) = column.place_in(parent, *tick)
            && !spans.iter().any(|span| span.has(*tick))
        {
            spans.push(definition.chunk(*tick, gap));
        }
    }
    let _frozen = (!spans.is_empty()).then(|| FrozenPartitions::new(parent));
    spans.into_iter().for_each(|span| add(table, definition, parent, span));
}

fn add(table: Rel, definition: &Definition, parent: Rel, span: Span) {
    let _scratch = ScratchContext::enter();
    let (kind, limits) = (definition.column.kind, definition.column.kind.limits());
    let first = if span.first > limits.first { kind.literal(span.first) } else { "MINVALUE".into() };
    let next = if span.last < limits.last { kind.literal(span.last + 1) } else { "MAXVALUE".into() };
    let chunk = part::create(table, &parent.c_name(), &kind.suffix(span.first), definition.options.method.as_deref());
    created::note(chunk);
    part::attach(parent, chunk, &format!("FROM ({first}) TO ({next})")).unwrap_or_else(|error| {
        OrochiError::Internal(format!("{}: {error}", not_made(table))).raise();
    });
    capture::add_chunk(chunk);
    counters::add(Counter::ChunksMade, 1);
}
