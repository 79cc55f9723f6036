//! Chooses the groups of chunks to merge.

use super::source::Source;
use crate::hypertable::definition::{Definition, TimeColumn};
use crate::hypertable::interval::Interval;
use crate::hypertable::span::{Coverage, Span};
use crate::pg::catalog::names;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, Rel, partition};
use serde::{Deserialize, Serialize};

/// Dropping a chunk takes about a dozen locks. Longer runs are merged in several passes.
const MAX_GROUP: usize = 32;

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub older_than: i64,
    /// Chunks that start in the same interval are merged.
    pub interval: Interval,
    pub max_bytes: i64,
    /// Waits until a whole interval is old enough, so that a policy does not rewrite it for every chunk.
    pub complete_intervals: bool,
}

/// One full group, but at most a year.
pub fn default_interval(definition: &Definition) -> Interval {
    let year = definition.column.kind.unit().days().map_or(i64::MAX, |(day, _)| 365 * day);
    match definition.options.interval {
        Interval::Ticks(ticks) if ticks.saturating_mul(MAX_GROUP as i64) <= year => {
            Interval::Ticks(ticks.saturating_mul(MAX_GROUP as i64))
        }
        _ => Interval::Months(12),
    }
}

/// The chunks of a hypertable or shard in time order.
pub fn chunks(parent: Rel, column: TimeColumn) -> Vec<(Span, Oid)> {
    partition::ranges(parent).into_iter().map(|range| (column.span(range.first, range.next), range.partition)).collect()
}

/// The groups on this node. No chunk stays locked.
pub fn groups(table: Rel, column: TimeColumn, request: &Request) -> Vec<Vec<Oid>> {
    let interval = |span: &Span| request.interval.around(column.kind.unit(), span.first);
    let is_old = |span: &Span| {
        span.last < request.older_than && (!request.complete_intervals || interval(span).last < request.older_than)
    };
    let mut groups = Vec::new();
    column.for_each_parent(table, LockMode::AccessShare, |parent| {
        // A default partition may have rows between two chunks.
        let is_gap =
            |tick| matches!(TimeColumn { in_shards: false, ..column }.coverage(parent, tick), Coverage::Gap(_));
        let old = Vec::from_iter(chunks(parent, column).into_iter().take_while(|(span, _)| is_old(span)));
        let runs = old.chunk_by(|(one, _), (next, _)| {
            interval(one) == interval(next) && (one.last + 1 == next.first || is_gap(one.last + 1))
        });
        groups.extend(runs.filter(|run| run.len() > 1).flat_map(|run| divide(table.oid(), run, request.max_bytes)));
    });
    groups
}

/// Divides neighbors by tier and size.
fn divide(table: Oid, run: &[(Span, Oid)], max_bytes: i64) -> Vec<Vec<Oid>> {
    let (mut groups, mut total) = (Vec::<Vec<Oid>>::new(), None::<Source>);
    for &(_, chunk) in run {
        let _scratch = ScratchContext::enter();
        let source =
            subtransaction::probe(|| Source::of(table, chunk, LockMode::AccessShare)).unwrap_or_else(|failure| {
                pgrx::warning!("skipping chunk \"{}\": {}", names::display(names::relation(chunk)), failure.message);
                None
            });
        let combined = total.and_then(|total| total.combine(source?)).filter(|total| total.bytes <= max_bytes);
        if let Some(group) = groups.last_mut().filter(|group| combined.is_some() && group.len() < MAX_GROUP) {
            group.push(chunk);
            total = combined;
        } else {
            groups.push(vec![chunk]);
            total = source;
        }
    }
    groups.retain(|group| group.len() > 1);
    groups
}
