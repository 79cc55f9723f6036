//! Refuses writes to sealed buckets. They cannot be merged, because the other source rows of such a bucket are gone.
//!
//! A writer locks the log before it reads the sealed ranges. Whoever seals holds a conflicting lock on the log or the hypertable.

use super::aggregate::Aggregate;
use super::ranges::{Ranges, below};
use super::{compute, fetch, state, triggers};
use crate::hypertable::settings;
use crate::hypertable::span::Span;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{AttrNumber, Oid};
use crate::pg::storage::locks::Lock;
use crate::pg::{LockMode, spi};
use pgrx::PgSqlErrorCode;

/// What the current transaction may not change.
#[derive(Default)]
pub struct Protection {
    /// The hypertable's times at which writes are refused.
    pub times: Ranges,
    /// Buckets that must not be logged, since `health()` would report them as changed.
    pub buckets: Ranges,
}

impl Protection {
    pub fn of(aggregate: &Aggregate) -> Self {
        Lock::relation(aggregate.log).acquire(LockMode::RowExclusive);
        let mut buckets = state::ranges(aggregate, "sealed");
        if buckets.is_empty() || settings::ignore_sealed_writes() {
            return Self::default();
        }
        buckets = buckets.minus(&state::expired(aggregate));
        let refused = buckets.spans().filter(|_| !settings::restoring_history());
        Self { times: refused.map(|span| source_times(aggregate, span)).collect(), buckets }
    }

    pub fn check(&self, aggregate: &Aggregate, tick: i64) -> Result<(), OrochiError> {
        if self.times.contains(tick) { Err(refusal(aggregate, tick)) } else { Ok(()) }
    }
}

/// The hypertable's times that fall into whole buckets.
pub fn source_times(aggregate: &Aggregate, buckets: Span) -> Span {
    let shape = aggregate.shape();
    let before_end = buckets.last.checked_add(1).map_or(Span::ALL, |end| below(shape.threshold_for(end)));
    before_end.and(Span { first: shape.threshold_for(buckets.first), ..Span::ALL })
}

fn refusal(aggregate: &Aggregate, tick: i64) -> OrochiError {
    let (shape, limits) = (aggregate.shape(), aggregate.shape().buckets.kind.limits());
    let bucket = shape.affected_by(Span { first: tick, last: tick }).first.clamp(limits.first, limits.last);
    OrochiError::OperationFailed {
        what: format!("cannot change rows of {} in a sealed bucket", sql_name(shape.hypertable)),
        // Loaders treat class 23 as a bad row, and do not retry it.
        sqlstate: PgSqlErrorCode::ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION,
        detail: format!(
            "Continuous aggregate {} keeps bucket {} as history, and cannot recompute it.",
            aggregate.name(),
            shape.buckets.kind.literal(bucket)
        ),
        hint: Some(
            "To reload whole buckets, call unseal_continuous_aggregate() first. To change only the hypertable, set orochi.ignore_sealed_writes.",
        ),
    }
}

/// Waits for the writers below the threshold, on all nodes, and blocks new ones. The state must be locked.
pub fn exclude_late_writers(aggregate: &Aggregate) {
    aggregate.as_owner(|| spi::run(&format!("LOCK TABLE {} IN EXCLUSIVE MODE", sql_name(aggregate.log))));
}

pub fn has_rows(aggregate: &Aggregate, table: Oid, column: AttrNumber, span: Span) -> bool {
    let condition = compute::condition(aggregate, table, column, span);
    fetch(&format!("SELECT EXISTS (SELECT FROM {} WHERE {condition})", sql_name(table)), &[]) != Some(false)
}

/// For a chunk with these times that a user has attached.
pub fn check_attached(table: Oid, times: Span) {
    for aggregate in triggers::aggregates_on(table).into_iter().filter(|found| found.shape().hypertable == table) {
        let protection = Protection::of(&aggregate);
        for span in protection.times.within(times).spans() {
            if aggregate.as_owner(|| has_rows(&aggregate, table, aggregate.shape().hypertable_time, span)) {
                protection.check(&aggregate, span.first).or_raise();
            }
        }
    }
}
