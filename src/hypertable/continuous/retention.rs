//! Keeps the history of aggregates when `drop_chunks` removes their source rows: the buckets are materialized and then sealed.

use super::aggregate::Aggregate;
use super::ranges::{Ranges, below};
use super::state::{self, State};
use super::{capture, refresh, run, triggers};
use crate::hypertable::span::Span;
use crate::pg::OpenRel;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::{self, Oid};
use std::rc::Rc;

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
        let grids = self.sealed().map(|aggregate| &aggregate.shape().buckets);
        grids
            .map(|buckets| buckets.floor(older_than.min(buckets.open().unwrap_or(i64::MAX))))
            .fold(older_than, i64::min)
    }

    /// Materializes the buckets of expiring chunks while the table is in use, and returns them for each reader.
    ///
    /// Writers do not log changes above the watermark, so those buckets are left to [`Self::seal`].
    pub fn precompute(&self, chunks: &[Span]) -> Vec<Ranges> {
        self.lock_states();
        let precompute = |aggregate: &Rc<Aggregate>| {
            refresh::require_read_committed(aggregate).or_raise();
            // Keeps the query from being redefined.
            drop(OpenRel::table(aggregate.definition, pg_sys::AccessShareLock));
            let buckets: Ranges = chunks.iter().map(|chunk| aggregate.shape().buckets.covering(*chunk)).collect();
            State::update(aggregate, |state| {
                let tracked = buckets.within(below(state.watermark));
                refresh::materialize(aggregate, &tracked.intersection(&state.stale()));
                tracked
            })
        };
        self.readers.iter().map(precompute).collect()
    }

    fn lock_states(&self) {
        self.sealed().for_each(|aggregate| state::lock(aggregate));
    }

    /// Locks out refreshes, and then the table's users on all nodes. A refresh takes its locks in the same order.
    pub fn lock(&self) {
        self.lock_states();
        run(&format!("LOCK TABLE {}", sql_name(self.table)), &[]);
    }

    /// Before chunks expire. A write to a joined table since [`Self::precompute`] counts as later than the sealing.
    pub fn seal(&self, chunks: &[Span], precomputed: &[Ranges]) {
        for (index, aggregate) in self.sealed().enumerate() {
            refresh::require_read_committed(aggregate).or_raise();
            let (shape, is_stored) = (aggregate.shape(), aggregate.storage == self.table);
            let affected = |chunk: &Span| {
                if is_stored { shape.buckets.starting_in(*chunk) } else { shape.buckets.covering(*chunk) }
            };
            let buckets: Ranges = chunks.iter().map(affected).collect();
            State::update(aggregate, |state| {
                if let Some(precomputed) = precomputed.get(index) {
                    let current = precomputed.minus(&state.written);
                    refresh::materialize(aggregate, &buckets.intersection(&state.stale()).minus(&current));
                }
                state.sealed = state.sealed.union(&buckets);
                state.ignored = state.ignored.minus(&buckets);
                state.threshold =
                    buckets.spans().map(|span| span.last.saturating_add(1)).fold(state.threshold, i64::max);
            });
        }
        self.joiners.iter().for_each(|joiner| state::invalidate(joiner, &Span::ALL.into(), None));
    }

    /// Before chunks are dropped for another reason than their age, which is like DELETE.
    pub fn invalidate(&self, chunks: &[Span]) {
        invalidate_chunks(self.table, &chunks.iter().copied().collect());
    }
}

/// [`Dependents`] are found by their triggers, which a restore creates last. Until then, retention would destroy their history.
pub fn require_triggers(table: Oid) {
    let source = Aggregate::of_part(table).map_or(table, |stored| stored.view);
    for aggregate in
        relations::views_using((pg_sys::RelationRelationId, source)).into_iter().filter_map(Aggregate::of_part)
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
