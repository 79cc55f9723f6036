//! Keeps the history of aggregates when `drop_chunks` removes their source rows: the buckets are materialized and then sealed.

use super::aggregate::Aggregate;
use super::ranges::{Ranges, below};
use super::state::{self, State};
use super::{capture, refresh, sealed, triggers};
use crate::cluster::ddl::call_propagation;
use crate::hypertable::definition::Definition;
use crate::hypertable::span::Span;
use crate::pg::catalog::Catalog;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, spi};
use pgrx::PgSqlErrorCode;
use std::rc::Rc;

/// A chunk of more intervals is sealed whole, since each interval takes a query.
const MAX_PIECES: u64 = 10_000;

/// The aggregates that dropping a hypertable's chunks affects.
pub struct Dependents {
    table: Oid,
    /// The aggregate whose storage the table is.
    stored: Option<Rc<Aggregate>>,
    /// Those that bucket its rows directly. Higher ones read their history from these.
    readers: Vec<Rc<Aggregate>>,
    /// Those that join it.
    joiners: Vec<Rc<Aggregate>>,
}

/// What was found out about one reader's buckets before the table was locked.
pub struct Precomputed {
    materialized: Ranges,
    /// Those that lose nothing with their chunks. They stay unsealed, so that a backfill reaches them.
    empty: Ranges,
}

impl Dependents {
    pub fn of(table: Oid) -> Option<Self> {
        let stored = Aggregate::of_part(table);
        let (mut readers, joiners): (Vec<_>, Vec<_>) =
            triggers::aggregates_on(table).into_iter().partition(|found| found.shape().hypertable == table);
        readers.retain(|reader| reader.shape().parent.is_none());
        readers.extend(stored.iter().flat_map(|stored| triggers::children(stored)));
        (stored.is_some() || !readers.is_empty() || !joiners.is_empty()).then_some(Self {
            table,
            stored,
            readers,
            joiners,
        })
    }

    fn sealed(&self) -> impl Iterator<Item = &Rc<Aggregate>> {
        self.readers.iter().chain(&self.stored)
    }

    /// Lowers a cutoff, so that no bucket is sealed that reaches beyond it or is still open.
    pub fn cutoff(&self, older_than: i64) -> i64 {
        self.sealed().map(|aggregate| cutoff(aggregate, older_than)).fold(older_than, i64::min)
    }

    /// Reports the expired chunks that [`Self::cutoff`] keeps.
    pub fn warn_of_kept(&self, older_than: i64, count: usize) {
        let Some(widest) = self.sealed().min_by_key(|aggregate| cutoff(aggregate, older_than)) else { return };
        OrochiError::OperationFailed {
            what: format!("keeping {count} of the expired chunks of {}", sql_name(self.table)),
            sqlstate: PgSqlErrorCode::ERRCODE_WARNING,
            detail: format!("Continuous aggregate {} needs them for a bucket that has not expired.", widest.name()),
            hint: Some("To drop them sooner, stack that aggregate on one with shorter buckets."),
        }
        .warn();
    }

    /// Materializes the buckets of expiring chunks while the table is in use. Returns one result for each reader.
    pub fn precompute(&self, chunks: &[Span]) -> Vec<Precomputed> {
        self.lock_states();
        let chunks = split_merged(self.table, chunks);
        let precompute = |aggregate: &Rc<Aggregate>| {
            refresh::require_read_committed(aggregate).or_raise();
            // Keeps the query from being redefined.
            drop(OpenRel::table(aggregate.definition, LockMode::AccessShare));
            let mut spans: Vec<_> = chunks.iter().map(|chunk| aggregate.shape().buckets.covering(*chunk)).collect();
            spans.sort_by_key(|span| span.first);
            spans.dedup();
            let buckets: Ranges = spans.iter().copied().collect();
            refresh::track_uncommitted(aggregate, buckets.end().unwrap_or(i64::MIN));
            for (source, needed) in stored_sources(aggregate, &buckets) {
                refresh::track_uncommitted(&source, needed.end().unwrap_or(i64::MIN));
                refresh_source(&source, &needed);
            }
            State::update(aggregate, |state| {
                let materialized = buckets.within(below(state.watermark));
                refresh::materialize(aggregate, &materialized.intersection(&state.stale()));
                // A backfill cannot reach a stacked aggregate through expired buckets.
                spans.retain(|span| self.stored.is_some() || has_history(aggregate, *span));
                Precomputed { empty: materialized.minus(&spans.into_iter().collect()), materialized }
            })
        };
        let with_context = |reader: &Rc<Aggregate>| {
            let context = format!("materializing continuous aggregate {} before dropping chunks", reader.name());
            crate::pg::error::capture::with_context(Some(&context), || precompute(reader))
        };
        self.readers.iter().map(with_context).collect()
    }

    fn lock_states(&self) {
        self.sealed().for_each(|aggregate| state::lock(aggregate));
        for stored in self.stored.iter().filter(|_| !self.readers.is_empty()) {
            // Every session locks from the top of a stack down.
            stored_sources(stored, &Ranges::default()).iter().rev().for_each(|(source, _)| state::lock(source));
        }
    }

    /// Locks out refreshes, and then the table's users on all nodes. A refresh takes its locks in the same order.
    pub fn lock(&self) {
        self.lock_states();
        if self.stored.is_some() {
            self.readers.iter().for_each(|reader| sealed::exclude_late_writers(reader));
        }
        let lock = format!("LOCK TABLE {}", sql_name(self.table));
        call_propagation::with_exclusive_lock(self.table, || true, || spi::run(&lock));
    }

    /// Before chunks expire. A write to a joined table since [`Self::precompute`] counts as later than the sealing.
    pub fn seal(&self, chunks: &[Span], precomputed: &[Precomputed]) {
        for (index, aggregate) in self.sealed().enumerate() {
            refresh::require_read_committed(aggregate).or_raise();
            let (shape, is_stored) = (aggregate.shape(), aggregate.storage == self.table);
            let affected = |chunk: &Span| {
                if is_stored { shape.buckets.starting_in(*chunk) } else { shape.buckets.covering(*chunk) }
            };
            let mut buckets: Ranges = chunks.iter().map(affected).collect();
            if !is_stored {
                stored_sources(aggregate, &buckets).iter().for_each(|(source, needed)| refresh_source(source, needed));
            }
            State::update(aggregate, |state| {
                if let Some(precomputed) = precomputed.get(index) {
                    let current = precomputed.materialized.minus(&state.written);
                    refresh::materialize(aggregate, &buckets.intersection(&state.stale()).minus(&current));
                    if !state.ignored.minus(&state.expired).intersection(&buckets).is_empty() {
                        warn_of_ignored(aggregate);
                    }
                    buckets = buckets.minus(&precomputed.empty.minus(&state.written).minus(&state.sealed));
                } else {
                    state.expired = state.expired.union(&buckets);
                }
                state.seal(aggregate, &buckets);
            });
        }
        self.joiners.iter().for_each(|joiner| state::invalidate(joiner, &Span::ALL.into(), None));
    }

    /// Before chunks are dropped for another reason than their age, which is like DELETE.
    pub fn invalidate(&self, chunks: &[Span]) {
        invalidate_chunks(self.table, &chunks.iter().copied().collect());
    }
}

/// The levels below an aggregate whose views show only stored rows, lowest first, each with the buckets that `buckets`
/// are computed from. The views of the other levels compute their stale buckets.
fn stored_sources(aggregate: &Aggregate, buckets: &Ranges) -> Vec<(Rc<Aggregate>, Ranges)> {
    let Some(parent) = &aggregate.shape().parent else { return Vec::new() };
    let needed = buckets.spans().map(|span| parent.shape().buckets.starting_in(span)).collect();
    let mut sources = stored_sources(parent, &needed);
    if parent.materialized_only {
        sources.push((parent.clone(), needed));
    }
    sources
}

/// Materializes those of some buckets that are stale, which invalidates them in the levels above.
fn refresh_source(source: &Aggregate, buckets: &Ranges) {
    State::update(source, |state| {
        let stale = buckets.intersection(&state.stale());
        refresh::materialize(source, &stale);
        state.materialized = state.materialized.union(&stale.within(below(state.watermark)));
    });
}

/// Cuts chunks at the table's chunk interval. A merged chunk also covers the gaps between its sources.
fn split_merged(table: Oid, chunks: &[Span]) -> Vec<Span> {
    let Definition { column, options } = Definition::required(OpenRel::table(table, LockMode::AccessShare).rel());
    let kind = column.kind;
    let width = refresh::chunk_width(table).unsigned_abs().max(1);
    let mut pieces = Vec::new();
    for chunk in chunks {
        if chunk.last.abs_diff(chunk.first) / width >= MAX_PIECES {
            pieces.push(*chunk);
            continue;
        }
        let mut next = Some(chunk.first);
        while let Some(first) = next.filter(|first| *first <= chunk.last) {
            let interval = options.interval.around(kind.unit(), kind.from(kind.bucket_kind(), first));
            let last = kind.bucket_span(interval).last.clamp(first, chunk.last);
            pieces.push(Span { first, last });
            next = last.checked_add(1);
        }
    }
    pieces
}

fn cutoff(aggregate: &Aggregate, older_than: i64) -> i64 {
    let buckets = &aggregate.shape().buckets;
    buckets.floor(older_than.min(buckets.open().unwrap_or(i64::MAX)))
}

/// Whether source rows contribute to materialized buckets. Reads the storage if that can tell, since the source may be in S3.
fn has_history(aggregate: &Aggregate, buckets: Span) -> bool {
    let (shape, query) = (aggregate.shape(), relations::view_query(aggregate.definition));
    let may_omit_groups = query.is_none_or(|query| !query.havingQual.is_null() || query.hasTargetSRFs);
    sealed::has_rows(aggregate, aggregate.storage, shape.bucket_column, buckets)
        || may_omit_groups && sealed::has_rows(aggregate, shape.hypertable, shape.hypertable_time, buckets)
}

fn warn_of_ignored(aggregate: &Aggregate) {
    OrochiError::OperationFailed {
        what: format!("dropping changes that continuous aggregate {} does not reflect", aggregate.name()),
        sqlstate: PgSqlErrorCode::ERRCODE_WARNING,
        detail: "The rows were changed after their buckets had been sealed.".into(),
        hint: None,
    }
    .warn();
}

/// [`Dependents`] are found by their triggers, which a restore creates last. Until then, retention would destroy their history.
pub fn require_triggers(table: Oid) {
    let source = Aggregate::of_part(table).map_or(table, |stored| stored.view);
    for aggregate in relations::views_using(Catalog::Relation.object(source)).into_iter().filter_map(Aggregate::of_part)
    {
        triggers::require(&aggregate).or_raise();
    }
}

/// For rows that a source table or a storage table has gained or lost without row triggers.
pub(super) fn invalidate_chunks(table: Oid, times: &Ranges) {
    capture::invalidate_table(table, times);
    // A restore attaches the storage's chunks before it creates the triggers.
    if let Some(aggregate) =
        Aggregate::of_part(table).filter(|found| found.storage == table && triggers::are_installed(found))
    {
        let buckets: Ranges = times.spans().map(|span| aggregate.shape().buckets.covering(span)).collect();
        state::invalidate(&aggregate, &buckets, None);
        buckets.spans().for_each(|span| state::invalidate_descendants(&aggregate, span));
    }
}

/// Has sealed buckets follow their source again.
pub(super) fn unseal(aggregate: &Aggregate, buckets: Span) {
    State::update(aggregate, |state| {
        state.sealed = state.sealed.minus(&buckets.into());
        state.materialized = state.materialized.minus(&buckets.into());
    });
    state::invalidate_descendants(aggregate, buckets);
}
