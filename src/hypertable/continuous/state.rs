//! The one row that says which buckets are materialized, and the log of later invalidations.

use super::aggregate::Aggregate;
use super::ranges::Ranges;
use super::{fetch, triggers};
use crate::hypertable::span::Span;
use crate::pg::access::row_scan;
use crate::pg::catalog::relations::sql_name;
use crate::pg::catalog::{BuiltinType, RelKind, lookup};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::function;
use crate::pg::pg_sys::{self, AttrNumber, Datum, Oid};
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::datum::DatumWithOid;
use std::ffi::CString;

pub const COLUMNS: &str = "singleton boolean PRIMARY KEY DEFAULT true, token uuid NOT NULL, threshold bigint, watermark bigint,
    materialized int8multirange NOT NULL DEFAULT '{}', sealed int8multirange NOT NULL DEFAULT '{}', ignored int8multirange NOT NULL DEFAULT '{}'";

pub struct State {
    /// Writers log changes of rows before this time.
    pub threshold: i64,
    /// Every running writer logs changes to the buckets before this one, so they can be materialized.
    pub watermark: i64,
    /// Stored correctly, unless the log says otherwise.
    pub materialized: Ranges,
    /// Never recomputed, because retention has dropped their source rows.
    pub sealed: Ranges,
    /// Sealed buckets whose source rows have changed since.
    pub ignored: Ranges,
    /// Sealed buckets whose own rows have expired, so that writes lose nothing. Stored as both materialized and ignored.
    pub expired: Ranges,
    /// The log entries that this update has consumed, except those for all buckets. Not stored.
    pub written: Ranges,
}

/// # Safety
/// `value` must be an `int8multirange`.
pub unsafe fn ranges_of(value: Datum) -> Ranges {
    // SAFETY: `multirange_out` accepts any multirange, and its text is parsed at once.
    Ranges::parse(&unsafe { function::output_with(pg_sys::F_MULTIRANGE_OUT, value) }.to_string_lossy())
}

/// `None` if the owner has altered the table, which must be locked.
pub fn column_number(aggregate: &Aggregate, column: &str, expected: Oid) -> Option<AttrNumber> {
    let name = CString::new(column).ok()?;
    let number = lookup::column(aggregate.state, &name)
        .filter(|number| lookup::column_type(aggregate.state, *number) == expected);
    number.filter(|_| RelKind::of(aggregate.state) == RelKind::TABLE)
}

/// The latest value of a column, at any isolation level. There is no row after a schema-only restore.
fn latest<T>(aggregate: &Aggregate, column: &str, expected: Oid, read: impl Fn(Datum) -> T) -> Option<T> {
    let mut found = None;
    for_each_version(aggregate, column, expected, None, |value| found = Some(read(value)));
    found
}

/// Without a snapshot, visits the latest version.
fn for_each_version(
    aggregate: &Aggregate,
    column: &str,
    expected: Oid,
    snapshot: Option<Snap>,
    each: impl FnMut(Datum),
) {
    let open = OpenRel::table(aggregate.state, LockMode::AccessShare);
    let Some(number) = column_number(aggregate, column, expected) else {
        OrochiError::WrongObject {
            what: format!("the state table of continuous aggregate {} was altered", aggregate.name()),
        }
        .raise();
    };
    for_each_value(&open, number, snapshot.unwrap_or(LatestMvcc::take().snap()), each);
}

fn for_each_value(table: &OpenRel, column: AttrNumber, snapshot: Snap, mut each: impl FnMut(Datum)) {
    let index = column as usize - 1;
    row_scan::for_each_row(table.rel(), snapshot, None, |values, nulls| {
        if !nulls[index] {
            each(values[index]);
        }
        Ok(())
    })
    .or_raise();
}

/// The threshold for writers, which includes an uncommitted one. Logging too much is harmless.
pub fn highest_threshold(aggregate: &Aggregate) -> i64 {
    let mut highest = i64::MIN;
    for_each_version(aggregate, "threshold", BuiltinType::Int8.oid(), Some(Snap::any()), |value| {
        highest = highest.max(value.value() as i64);
    });
    highest
}

pub fn expired(aggregate: &Aggregate) -> Ranges {
    ranges(aggregate, "ignored").intersection(&ranges(aggregate, "materialized"))
}

/// Those of some buckets that the latest state and this node's part of the log make stale; all unsealed ones if the log is long.
pub fn locally_stale(aggregate: &Aggregate, buckets: &Ranges) -> Ranges {
    const MAX_LOG_ENTRIES: usize = 256;
    let mut entries = Vec::new();
    for table in partition::family(aggregate.log, LockMode::AccessShare) {
        let open = OpenRel::table(table, LockMode::AccessShare);
        let has_ranges = lookup::column_type(table, 1) == BuiltinType::Int8Multirange.oid();
        if has_ranges && RelKind::of(table) == RelKind::TABLE {
            for_each_value(&open, 1, LatestMvcc::take().snap(), |value| {
                // SAFETY: the column's type was checked.
                entries.extend((entries.len() < MAX_LOG_ENTRIES).then(|| unsafe { ranges_of(value) }));
            });
        }
    }
    let logged = if entries.len() < MAX_LOG_ENTRIES {
        entries.iter().flat_map(Ranges::spans).collect()
    } else {
        Span::ALL.into()
    };
    buckets.minus(&ranges(aggregate, "materialized").minus(&logged)).minus(&ranges(aggregate, "sealed"))
}

pub fn tick(aggregate: &Aggregate, column: &str) -> i64 {
    latest(aggregate, column, BuiltinType::Int8.oid(), |value| value.value() as i64).unwrap_or(i64::MIN)
}

pub fn ranges(aggregate: &Aggregate, column: &str) -> Ranges {
    // SAFETY: `latest` checks the column's type.
    latest(aggregate, column, BuiltinType::Int8Multirange.oid(), |value| unsafe { ranges_of(value) })
        .unwrap_or_default()
}

pub fn token(aggregate: &Aggregate) -> Option<pgrx::Uuid> {
    // SAFETY: `latest` checks the column's type.
    latest(aggregate, "token", BuiltinType::Uuid.oid(), |value| unsafe { pgrx::FromDatum::from_datum(value, false) })?
}

/// For when a role that may know the token loses its access.
pub fn replace_token(aggregate: &Aggregate) {
    aggregate.as_owner(|| spi::run(&format!("UPDATE {} SET token = gen_random_uuid()", sql_name(aggregate.state))));
}

/// An SQL expression for the stale buckets in its query's snapshot.
pub fn stale_expression(state: Oid, log: Oid) -> String {
    format!(
        "coalesce((SELECT '{{(,)}}' - materialized + (SELECT coalesce(range_agg(buckets), '{{}}') FROM (SELECT buckets FROM {} GROUP BY 1) l) - sealed FROM {}), '{{(,)}}')",
        sql_name(log),
        sql_name(state)
    )
}

/// Logs whole buckets. `key` is the changed row's distribution value, which keeps the entry in that row's shard.
pub fn invalidate(aggregate: &Aggregate, buckets: &Ranges, key: Option<DatumWithOid>) {
    let statement = format!(
        "INSERT INTO {} VALUES ($1::int8multirange{})",
        sql_name(aggregate.log),
        if key.is_some() { ", $2" } else { "" }
    );
    let arguments: Vec<_> = std::iter::once(buckets.to_string().into()).chain(key).collect();
    aggregate.as_owner(|| spi::run_with(&statement, &arguments));
}

/// To be called when an aggregate's rows change although those of the hypertable do not.
pub fn invalidate_descendants(aggregate: &Aggregate, buckets: Span) {
    for child in triggers::children(aggregate) {
        let affected = child.shape().buckets.covering(buckets);
        invalidate(&child, &affected.into(), None);
        invalidate_descendants(&child, affected);
    }
}

/// Excludes other refreshes, on all nodes, until the transaction ends. Blocks neither readers nor writers.
pub fn lock(aggregate: &Aggregate) {
    let table = sql_name(aggregate.state);
    let statement = format!(
        "INSERT INTO {table} AS s (token) VALUES (gen_random_uuid()) ON CONFLICT (singleton) DO UPDATE SET token = s.token"
    );
    aggregate.as_owner(|| spi::run(&statement));
}

impl State {
    /// Locks the state, moves the log's entries into it, and saves it after `change`, which runs as the owner.
    ///
    /// Queries in `change` see the transactions of all removed entries. Later ones keep theirs.
    pub fn update<R>(aggregate: &Aggregate, change: impl FnOnce(&mut Self) -> R) -> R {
        lock(aggregate);
        aggregate.as_owner(|| {
            // `as_owner` restores both.
            server::set_for_transaction(c"orochi.read_frozen", c"on");
            server::set_for_transaction(c"orochi.consistent_reads", c"on");
            let [threshold, watermark] = ["threshold", "watermark"].map(|column| tick(aggregate, column));
            let [materialized, sealed, ignored] =
                ["materialized", "sealed", "ignored"].map(|column| ranges(aggregate, column));
            let expired = ignored.intersection(&materialized);
            let mut state =
                Self { threshold, watermark, materialized, sealed, ignored, expired, written: Ranges::default() };
            state.consume_log(aggregate);
            let result = change(&mut state);
            state.save(aggregate);
            result
        })
    }

    fn consume_log(&mut self, aggregate: &Aggregate) {
        let statement = format!(
            "WITH removed AS (DELETE FROM {} RETURNING buckets)
            SELECT concat(range_agg(buckets), ';', range_agg(buckets) FILTER (WHERE buckets <> '{{(,)}}')) FROM removed",
            sql_name(aggregate.log)
        );
        let removed: String = fetch(&statement, &[]).unwrap_or_default();
        let (all, specific) = removed.split_once(';').unwrap_or_default();
        if !all.is_empty() && !aggregate.shape().joined.is_empty() {
            // A change to a reference table may be committed only on its entry's node so far. A consistent read waits for the others.
            spi::run(&format!("SELECT count(*) FROM {}", sql_name(aggregate.log)));
        }
        self.materialized = self.materialized.minus(&Ranges::parse(all));
        self.written = Ranges::parse(specific);
        self.ignored = self.ignored.union(&self.written.intersection(&self.sealed));
    }

    fn save(&self, aggregate: &Aggregate) {
        let Self { threshold, watermark, materialized, sealed, ignored, expired, .. } = self;
        let (table, ignored) = (sql_name(aggregate.state), ignored.union(expired).intersection(sealed));
        let materialized = materialized.minus(&ignored).union(&expired.intersection(sealed));
        let statement = format!(
            "UPDATE {table} SET threshold = $1, watermark = $2, materialized = '{materialized}', sealed = '{sealed}', ignored = '{ignored}'"
        );
        spi::run_with(&statement, &[(*threshold).into(), (*watermark).into()]);
    }

    /// Their writers must be locked out.
    pub fn seal(&mut self, aggregate: &Aggregate, buckets: &Ranges) {
        self.sealed = self.sealed.union(buckets);
        self.ignored = self.ignored.minus(buckets);
        if let Some(end) = buckets.end() {
            self.threshold = self.threshold.max(aggregate.shape().threshold_for(end));
        }
    }

    pub fn stale(&self) -> Ranges {
        self.materialized.union(&self.sealed).complement()
    }
}
