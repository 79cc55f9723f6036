//! The one row that says which buckets are materialized, and the log of later invalidations.

use super::aggregate::Aggregate;
use super::ranges::Ranges;
use super::{fetch, run, triggers};
use crate::hypertable::span::Span;
use crate::pg::access::row_scan;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::{OpenRel, catalog, server};
use pgrx::datum::DatumWithOid;
use std::ffi::{CStr, CString};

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
    /// The log entries that this update has consumed, except those for all buckets. Not stored.
    pub written: Ranges,
}

/// # Safety
/// `value` must be an `int8multirange`.
pub unsafe fn ranges_of(value: Datum) -> Ranges {
    // SAFETY: the type's output function returns a terminated string.
    Ranges::parse(
        &unsafe { CStr::from_ptr(pg_sys::OidOutputFunctionCall(pg_sys::F_MULTIRANGE_OUT.into(), value)) }
            .to_string_lossy(),
    )
}

/// `None` if the owner has altered the table, which must be locked.
pub fn column_number(aggregate: &Aggregate, column: &str, expected: Oid) -> Option<pg_sys::AttrNumber> {
    let name = CString::new(column).ok()?;
    // SAFETY: system cache lookups, which return invalid values for a missing column.
    let number = unsafe {
        Some(pg_sys::get_attnum(aggregate.state, name.as_ptr()))
            .filter(|number| pg_sys::get_atttype(aggregate.state, *number) == expected)
    };
    number.filter(|_| catalog::relation_kind(aggregate.state) == pg_sys::RELKIND_RELATION)
}

/// The latest value of a column, at any isolation level. There is no row after a schema-only restore.
fn latest<T>(aggregate: &Aggregate, column: &str, expected: Oid, read: impl Fn(Datum) -> T) -> Option<T> {
    let open = OpenRel::table(aggregate.state, pg_sys::AccessShareLock);
    let Some(number) = column_number(aggregate, column, expected) else {
        OrochiError::WrongObject {
            what: format!("the state table of continuous aggregate {} was altered", aggregate.name()),
        }
        .raise();
    };
    let (index, snapshot, mut found) = (number as usize - 1, LatestMvcc::take(), None);
    row_scan::for_each_row(open.rel(), snapshot.snap(), None, |values, nulls| {
        found = (!nulls[index]).then(|| read(values[index]));
        Ok(())
    })
    .or_raise();
    found
}

pub fn tick(aggregate: &Aggregate, column: &str) -> i64 {
    latest(aggregate, column, pg_sys::INT8OID, |value| value.value() as i64).unwrap_or(i64::MIN)
}

pub fn ranges(aggregate: &Aggregate, column: &str) -> Ranges {
    // SAFETY: `latest` checks the column's type.
    latest(aggregate, column, pg_sys::INT8MULTIRANGEOID, |value| unsafe { ranges_of(value) }).unwrap_or_default()
}

pub fn token(aggregate: &Aggregate) -> Option<pgrx::Uuid> {
    // SAFETY: `latest` checks the column's type.
    latest(aggregate, "token", pg_sys::UUIDOID, |value| unsafe { pgrx::FromDatum::from_datum(value, false) })?
}

/// For when a role that may know the token loses its access.
pub fn replace_token(aggregate: &Aggregate) {
    aggregate.as_owner(|| run(&format!("UPDATE {} SET token = gen_random_uuid()", sql_name(aggregate.state)), &[]));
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
    aggregate.as_owner(|| run(&statement, &arguments));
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
    aggregate.as_owner(|| run(&statement, &[]));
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
            let mut state = Self { threshold, watermark, materialized, sealed, ignored, written: Ranges::default() };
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
            run(&format!("SELECT count(*) FROM {}", sql_name(aggregate.log)), &[]);
        }
        self.materialized = self.materialized.minus(&Ranges::parse(all));
        self.written = Ranges::parse(specific);
        self.ignored = self.ignored.union(&self.written.intersection(&self.sealed));
    }

    fn save(&self, aggregate: &Aggregate) {
        let Self { threshold, watermark, materialized, sealed, ignored, .. } = self;
        let (table, ignored) = (sql_name(aggregate.state), ignored.intersection(sealed));
        let statement = format!(
            "UPDATE {table} SET threshold = $1, watermark = $2, materialized = '{materialized}', sealed = '{sealed}', ignored = '{ignored}'"
        );
        run(&statement, &[(*threshold).into(), (*watermark).into()]);
    }

    pub fn stale(&self) -> Ranges {
        self.materialized.union(&self.sealed).complement()
    }
}
