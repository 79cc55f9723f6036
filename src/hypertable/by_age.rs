//! `show_chunks` and `drop_chunks`: select chunks by time range or creation time.

use super::continuous::retention::{self, Dependents};
use super::continuous::storage_or_self;
use super::definition::{Definition, TimeColumn};
use super::horizon::Horizon;
use super::key::Kind;
use super::span::Span;
use super::{created, time_argument};
use crate::audit::{self, Effect};
use crate::cluster::ddl::{call_propagation, here};
use crate::cluster::participant;
use crate::pg::catalog::{RelKind, label, relations, whole_table};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::tables_in_use;
use crate::pg::fmgr::frame::{Frame, TypedArgument};
use crate::pg::pg_sys::Oid;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, Rel, partition, server, spi};
use pgrx::prelude::*;
use serde_json::json;

/// Selects the chunks that meet all given conditions. The first two are ticks of the time column, and the others microseconds
/// since 2000.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct ChunkFilter {
    /// All of their times are before this tick.
    older_than: Option<i64>,
    /// All of their times are at or after this tick.
    newer_than: Option<i64>,
    created_before: Option<i64>,
    created_after: Option<i64>,
}

impl ChunkFilter {
    fn matches(&self, span: Span, created: impl Fn() -> Option<i64>) -> bool {
        let is_created = |wanted: Option<i64>, holds: fn(i64, i64) -> bool| {
            wanted.is_none_or(|limit| created().is_some_and(|created| holds(created, limit)))
        };
        self.older_than.is_none_or(|limit| span.last < limit)
            && self.newer_than.is_none_or(|limit| span.first >= limit)
            && is_created(self.created_before, |created, limit| created < limit)
            && is_created(self.created_after, |created, limit| created >= limit)
    }

    /// The chunks of a table in the order of time.
    fn of(&self, table: Rel, column: TimeColumn) -> Vec<(Span, Oid)> {
        let mut chosen = Vec::new();
        column.for_each_parent(table, LockMode::AccessShare, |parent| {
            let chunks = partition::ranges(parent)
                .into_iter()
                .map(|range| (column.span(range.first, range.next), range.partition));
            chosen.extend(chunks.filter(|(span, chunk)| self.matches(*span, || created::of(*chunk))));
        });
        chosen.sort_by_key(|(span, _)| span.first);
        chosen
    }

    /// The same, but releases the lock on the hypertable.
    fn find(&self, hypertable: Oid) -> Vec<Oid> {
        with_hypertable(hypertable, |table, column| self.of(table, column))
            .into_iter()
            .map(|(_, chunk)| chunk)
            .collect()
    }

    fn local_spans(&self, hypertable: Oid) -> impl Iterator<Item = Span> + use<> {
        with_hypertable(hypertable, |table, column| self.of(table, column)).into_iter().map(|(span, _)| span)
    }

    /// Calls a function with the hypertable and this filter on the other nodes.
    fn on_other_nodes(&self, hypertable: Oid, function: &str) -> Vec<String> {
        let ticks = [self.older_than, self.newer_than, self.created_before, self.created_after];
        let query = format!("SELECT orochi_internal.{function}($1, $2, $3, $4, $5)");
        call_propagation::ask(hypertable, &query, &ticks.map(|tick| tick.map(|tick| tick.to_string())))
    }

    /// The times of the chosen chunks on all nodes, in the ticks of aggregates' buckets.
    fn spans(&self, hypertable: Oid) -> Vec<Span> {
        let kind = with_hypertable(hypertable, |_, column| column.kind);
        self.all_spans(hypertable).into_iter().map(|span| kind.bucket_span(span)).collect()
    }

    /// The same in the ticks of the time column.
    fn all_spans(&self, hypertable: Oid) -> Vec<Span> {
        let ticks: Vec<i64> =
            self.on_other_nodes(hypertable, "chunk_bounds").iter().filter_map(|tick| tick.parse().ok()).collect();
        let (pairs, _) = ticks.as_chunks();
        pairs.iter().map(|&[first, last]| Span { first, last }).chain(self.local_spans(hypertable)).collect()
    }

    /// Prepares continuous aggregates for the drop, which may narrow the filter. False if there is nothing to drop.
    fn prepare_aggregates(&mut self, hypertable: Oid) -> bool {
        let is_retention = self.older_than.is_some() || self.created_before.is_some();
        if is_retention {
            retention::require_triggers(hypertable);
        }
        let Some(dependents) = Dependents::of(hypertable) else { return true };
        let mut spans = self.spans(hypertable);
        if is_retention {
            let kind = with_hypertable(hypertable, |_, column| column.kind);
            let (requested, expired) = (kind.bucket_tick(self.older_than.unwrap_or(i64::MAX)), spans.len());
            let cutoff = dependents.cutoff(requested);
            self.older_than = Some(kind.from(kind.bucket_kind(), cutoff));
            spans.retain(|span| span.last < cutoff);
            if spans.len() < expired {
                dependents.warn_of_kept(requested, expired - spans.len());
            }
        }
        if spans.is_empty() {
            return false;
        }
        let precomputed = is_retention.then(|| dependents.precompute(&spans));
        dependents.lock();
        let spans = self.spans(hypertable);
        match precomputed {
            Some(precomputed) => dependents.seal(&spans, &precomputed),
            None => dependents.invalidate(&spans),
        }
        true
    }

    /// Tells the hypertable's mirror, if it has one, to ignore the times that will be dropped. False if there are none.
    fn prepare_mirror(&self, hypertable: Oid) -> bool {
        if label::get(hypertable, 0, label::MIRROR).is_none() {
            return true;
        } else if *self != (Self { older_than: self.older_than, ..Self::default() }) {
            let what = "only the oldest chunks of a mirrored table can be dropped".into();
            OrochiError::Unsupported { what, hint: Some("Choose them with older_than alone.") }.raise();
        } else if self.all_spans(hypertable).is_empty() {
            return false;
        }
        let lock = format!("LOCK TABLE {}", relations::sql_name(hypertable));
        call_propagation::with_exclusive_lock(hypertable, || true, || spi::run(&lock));
        let end = self.all_spans(hypertable).iter().map(|span| span.last.saturating_add(1)).max();
        end.map(|end| with_hypertable(hypertable, |table, column| Horizon::advance(table, column, end))).is_some()
    }

    /// Drops those that this node has, and returns their names. The caller has checked permissions.
    fn drop(&self, hypertable: Oid) -> Vec<String> {
        // The exclusive lock is taken only if there is something to drop. No weaker lock is held meanwhile, because upgrading
        // could deadlock.
        if !self.find(hypertable).into_iter().any(is_local) {
            return Vec::new();
        }
        let table = OpenRel::owned(hypertable, LockMode::AccessExclusive);
        let chunks = self.of(table.rel(), Definition::required(table.rel()).column);
        drop(table);
        let name = |table| OpenRel::table(table, LockMode::AccessExclusive).rel().sql_name();
        let dropped = chunks.into_iter().filter(|(_, chunk)| is_local(*chunk)).map(|(_, chunk)| {
            let (parent, name) = (name(partition::parent(chunk)), name(chunk));
            // DROP alone refuses a chunk that a foreign key could refer to, whether a row does or not.
            let statement = format!("ALTER TABLE {parent} DETACH PARTITION {name}; DROP TABLE {name}");
            here(|| spi::run(&statement));
            name
        });
        dropped.collect()
    }
}

/// Opens and locks a hypertable only for the duration of `body`.
fn with_hypertable<R>(hypertable: Oid, body: impl FnOnce(Rel, TimeColumn) -> R) -> R {
    let table = OpenRel::table(hypertable, LockMode::AccessShare);
    let found = body(table.rel(), Definition::required(table.rel()).column);
    table.unlock(LockMode::AccessShare);
    found
}

/// The arguments of `show_chunks` and `drop_chunks`.
struct Arguments {
    hypertable: Oid,
    /// Each with its name.
    limits: [(&'static str, TypedArgument); 4],
}

impl Arguments {
    /// `None` if the call names no table.
    fn of(call: Frame) -> Option<Self> {
        let names = ["older_than", "newer_than", "created_before", "created_after"];
        let limits = std::array::from_fn(|position| (names[position], call.given(position + 1)));
        Some(Self { hypertable: storage_or_self(call.relation(0).or_else(|| call.relation(HYPERTABLE))?), limits })
    }

    fn filter(&self) -> Result<ChunkFilter, OrochiError> {
        let kind = with_hypertable(self.hypertable, |_, column| column.kind);
        let tick = |position: usize, kind| time_argument::tick(self.limits[position].0, self.limits[position].1, kind);
        Ok(ChunkFilter {
            older_than: tick(0, kind)?,
            newer_than: tick(1, kind)?,
            created_before: tick(2, Kind::TimestampTz)?,
            created_after: tick(3, Kind::TimestampTz)?,
        })
    }

    /// Refuses a call without limits or with a null one, which would drop all chunks.
    fn require_limits(&self) -> Result<(), OrochiError> {
        if let Some((name, _)) = self.limits.iter().find(|(_, given)| given.is_null_of_a_type()) {
            let hint = "Omit the argument to apply no such limit.";
            return Err(OrochiError::InvalidOption { what: format!("{name} must not be null"), hint: hint.into() });
        }
        if self.limits.iter().all(|(_, given)| given.value.is_none()) {
            let hint =
                "Pass older_than, newer_than, created_before or created_after. To remove all rows, use TRUNCATE.";
            let what = "drop_chunks requires a time range".into();
            return Err(OrochiError::InvalidOption { what, hint: hint.into() });
        }
        Ok(())
    }
}

/// The position of `hypertable`, the name that version 0.1.0 had for the first argument. Both names work.
const HYPERTABLE: usize = 5;
/// The position of `verbose`.
const VERBOSE: usize = 6;

/// Lists chunks of a hypertable in the order of time: all, or those that meet each of the conditions given.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.show_chunks(relation regclass DEFAULT NULL, older_than "any" DEFAULT NULL, newer_than "any" DEFAULT NULL,
    created_before "any" DEFAULT NULL, created_after "any" DEFAULT NULL, hypertable regclass DEFAULT NULL)
RETURNS SETOF regclass STABLE PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.show_chunks(regclass, "any", "any", "any", "any", regclass) IS 'lists the chunks of a hypertable in time order';
"#)]
fn show_chunks(call: Frame) -> SetOfIterator<'static, Oid> {
    list(Arguments::of(call).inspect(|arguments| whole_table::require(arguments.hypertable, "show_chunks")))
}

/// The same for the chunks of this node.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.show_local_chunks(relation regclass, older_than "any" DEFAULT NULL, newer_than "any" DEFAULT NULL,
    created_before "any" DEFAULT NULL, created_after "any" DEFAULT NULL)
RETURNS SETOF regclass STABLE PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.show_local_chunks(regclass, "any", "any", "any", "any") IS 'lists the chunks of a hypertable that this node has, in time order';
"#)]
fn show_local_chunks(call: Frame) -> SetOfIterator<'static, Oid> {
    list(call.relation(0).and_then(|_| Arguments::of(call)))
}

fn list(arguments: Option<Arguments>) -> SetOfIterator<'static, Oid> {
    SetOfIterator::new(
        arguments.map_or_else(Vec::new, |arguments| arguments.filter().or_raise().find(arguments.hypertable)),
    )
}

/// Drops the chunks that meet all given conditions, and returns their names. Fails if a foreign key references one of their rows.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.drop_chunks(relation regclass DEFAULT NULL, older_than "any" DEFAULT NULL, newer_than "any" DEFAULT NULL,
    created_before "any" DEFAULT NULL, created_after "any" DEFAULT NULL, hypertable regclass DEFAULT NULL, verbose boolean DEFAULT false)
RETURNS SETOF text VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.drop_chunks(regclass, "any", "any", "any", "any", regclass, boolean) IS 'drops chunks of a hypertable, and returns their names';
"#)]
fn drop_chunks(call: Frame) -> SetOfIterator<'static, String> {
    server::forbid_if_read_only(c"orochi.drop_chunks()");
    let Some(arguments) = Arguments::of(call) else { return SetOfIterator::new(Vec::new()) };
    let names = audited_drop(arguments.hypertable, || {
        call_propagation::lock_ddl(arguments.hypertable);
        arguments.require_limits().or_raise();
        let mut filter = arguments.filter().or_raise();
        if !filter.prepare_aggregates(arguments.hypertable) || !filter.prepare_mirror(arguments.hypertable) {
            return Vec::new();
        }
        let has_chunks = || !filter.all_spans(arguments.hypertable).is_empty();
        call_propagation::with_exclusive_lock(arguments.hypertable, has_chunks, || {
            let mut names = filter.drop(arguments.hypertable);
            let remote = filter.on_other_nodes(arguments.hypertable, "drop_own_chunks");
            if !remote.is_empty() {
                tables_in_use::check(arguments.hypertable, "drop chunks of").or_raise();
            }
            names.extend(remote);
            names
        })
    });
    if call.flag(VERBOSE, false) {
        names.iter().for_each(|name| pgrx::info!("dropping chunk {name}"));
    }
    SetOfIterator::new(names)
}

/// Drops this node's chunks for the coordinator of `drop_chunks`. Times are ticks, so that all nodes use the same cutoff.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.drop_own_chunks(hypertable regclass, older_than bigint, newer_than bigint, created_before bigint, created_after bigint) RETURNS SETOF text
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn drop_own_chunks(
    hypertable: RegClass,
    older_than: Option<i64>,
    newer_than: Option<i64>,
    created_before: Option<i64>,
    created_after: Option<i64>,
) -> SetOfIterator<'static, String> {
    server::forbid_if_read_only(c"orochi_internal.drop_own_chunks()");
    server::require_owner_of(hypertable.0);
    let drop = || ChunkFilter { older_than, newer_than, created_before, created_after }.drop(hypertable.0);
    // The coordinator's event lists the chunks of all nodes.
    SetOfIterator::new(if participant::is_internal() { drop() } else { audited_drop(hypertable.0, drop) })
}

fn audited_drop(hypertable: Oid, drop: impl FnOnce() -> Vec<String>) -> Vec<String> {
    audit::transactional("drop_chunks", |operation| {
        operation.relation(hypertable);
        let names = drop();
        operation.details(json!({"count": names.len(), "chunks": names}));
        if names.is_empty() {
            operation.effect = Effect::None;
        }
        names
    })
}

/// The first and the last tick of each chunk that `drop_own_chunks` would drop.
#[pg_extern(sql = false)]
fn chunk_bounds(
    hypertable: RegClass,
    older_than: Option<i64>,
    newer_than: Option<i64>,
    created_before: Option<i64>,
    created_after: Option<i64>,
) -> SetOfIterator<'static, i64> {
    let spans = ChunkFilter { older_than, newer_than, created_before, created_after }.local_spans(hypertable.0);
    SetOfIterator::new(spans.flat_map(|span| [span.first, span.last]))
}

/// Whether a chunk has its rows here. Foreign tables are partitions that users have attached, such as an archive, and stay.
fn is_local(chunk: Oid) -> bool {
    RelKind::of(chunk) != RelKind::FOREIGN_TABLE
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn chunks_lie_wholly_on_one_side() {
        let span = Span { first: 10, last: 19 };
        let has = |filter: ChunkFilter| filter.matches(span, || Some(5));
        assert!(has(ChunkFilter::default()));
        assert!(has(ChunkFilter { older_than: Some(20), newer_than: Some(10), ..ChunkFilter::default() }));
        assert!(!has(ChunkFilter { older_than: Some(19), ..ChunkFilter::default() }));
        assert!(!has(ChunkFilter { newer_than: Some(11), ..ChunkFilter::default() }));
        assert!(has(ChunkFilter { created_before: Some(6), created_after: Some(5), ..ChunkFilter::default() }));
        assert!(!has(ChunkFilter { created_before: Some(5), ..ChunkFilter::default() }));
        assert!(!ChunkFilter { created_after: Some(0), ..ChunkFilter::default() }.matches(span, || None));
    }
}
