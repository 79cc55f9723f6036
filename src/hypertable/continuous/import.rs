//! Imports aggregated rows whose source rows no longer exist, and seals their buckets.

use super::aggregate::Aggregate;
use super::state::{self, State};
use super::{compute, create, fetch, group_indexes, refresh, sealed, triggers};
use crate::hypertable::span::Span;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, catalog, spi};
use pgrx::PgSqlErrorCode;

/// The number of distinct buckets that are held in memory to check their alignment.
const BUCKETS_PER_QUERY: usize = 100_000;

pub struct Import<'a> {
    pub aggregate: &'a Aggregate,
    /// A relation with the aggregate's column names, which is read with the caller's privileges.
    pub source: Oid,
    /// Whole buckets. An unbounded end stands for the source's first or last bucket.
    pub window: Span,
    pub overwrite: bool,
}

impl Import<'_> {
    /// Returns the number of rows.
    pub fn run(&self) -> Result<i64, OrochiError> {
        let aggregate = self.aggregate;
        refresh::require_read_committed(aggregate)?;
        triggers::require(aggregate)?;
        self.check_bucket_type()?;
        let Some(window) = self.bounded_window()? else { return Ok(0) };
        if !refresh::track_uncommitted(aggregate, window.last.saturating_add(1)) {
            let detail = "Other nodes may still run an older version.".into();
            let sqlstate = PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE;
            return Err(self.error(sqlstate, detail, "Call orochi.finalize_upgrade() first."));
        }
        sealed::exclude_late_writers(aggregate);
        if !self.overwrite {
            State::update(aggregate, |state| self.check_unused(state, window))?;
        }
        let (storage, condition) = (sql_name(aggregate.storage), self.condition(window));
        let columns = create::columns(aggregate.storage, "quote_ident(attname)").join(", ");
        let rows = format!("SELECT {columns} FROM {} WHERE {condition}", sql_name(self.source));
        // One snapshot, since the source may be a view of the rows that it replaces. The count makes DELETE run first.
        let replace = format!(
            "WITH removed AS (DELETE FROM {storage} WHERE {condition} RETURNING 1)
            INSERT INTO {storage} {rows} AND (SELECT count(*) FROM removed) >= 0"
        );
        let any_row = |test: &str| fetch(&format!("SELECT EXISTS ({rows} AND {test})"), &[]) == Some(true);
        group_indexes::store(aggregate, || spi::run(&replace), any_row);
        State::update(aggregate, |state| {
            self.check_alignment(window)?;
            state.seal(aggregate, &window.into());
            state.expired = state.expired.minus(&window.into());
            state::invalidate_descendants(aggregate, window);
            Ok(fetch(&format!("SELECT count(*) FROM {storage} WHERE {condition}"), &[]).unwrap_or_default())
        })
    }

    fn error(&self, sqlstate: PgSqlErrorCode, detail: String, hint: &'static str) -> OrochiError {
        let what =
            format!("cannot import {} into continuous aggregate {}", sql_name(self.source), self.aggregate.name());
        OrochiError::OperationFailed { what, sqlstate, detail, hint: Some(hint) }
    }

    fn bucket(&self) -> String {
        let storage = OpenRel::table(self.aggregate.storage, LockMode::AccessShare);
        storage.rel().sql_column(self.aggregate.shape().bucket_column)
    }

    fn condition(&self, span: Span) -> String {
        compute::condition(self.aggregate, self.aggregate.storage, self.aggregate.shape().bucket_column, span)
    }

    /// A cast would depend on the session's time zone.
    fn check_bucket_type(&self) -> Result<(), OrochiError> {
        let (bucket, expected) = (self.bucket(), self.aggregate.shape().bucket_type);
        let query = "SELECT atttypid FROM pg_attribute WHERE attrelid = $1 AND quote_ident(attname) = $2";
        if fetch(query, &[self.source.into(), bucket.as_str().into()]) == Some(expected) {
            return Ok(());
        }
        let detail = format!("The source has no column {bucket} of type {}.", catalog::type_name(expected));
        Err(self.error(PgSqlErrorCode::ERRCODE_DATATYPE_MISMATCH, detail, "Import a view that renames or casts it."))
    }

    /// `None` if the source has no rows in the window.
    fn bounded_window(&self) -> Result<Option<Span>, OrochiError> {
        let (bucket, buckets) = (self.bucket(), &self.aggregate.shape().buckets);
        let query = format!(
            "SELECT ARRAY[orochi_internal.ticks(min({bucket})), orochi_internal.ticks(max({bucket})), count(*) - count({bucket})]
            FROM {} WHERE {bucket} IS NULL OR {}",
            sql_name(self.source),
            self.condition(self.window)
        );
        let found = match fetch::<Vec<Option<i64>>>(&query, &[]).unwrap_or_default()[..] {
            [Some(first), Some(last), Some(0)] => buckets.covering(Span { first, last }),
            [_, _, Some(0)] => return Ok(None),
            _ => {
                let detail = format!("Column {bucket} contains null values.");
                return Err(self.error(PgSqlErrorCode::ERRCODE_NOT_NULL_VIOLATION, detail, "Remove these rows."));
            }
        };
        let first = if self.window.first == i64::MIN { found.first } else { self.window.first };
        let last = if self.window.last == i64::MAX { found.last } else { self.window.last };
        if buckets.open().is_some_and(|open| last >= open) {
            let detail = "The window includes current or future buckets, which would refuse new rows.".into();
            return Err(self.error(
                PgSqlErrorCode::ERRCODE_INVALID_PARAMETER_VALUE,
                detail,
                "Pass an earlier window_end.",
            ));
        }
        Ok(Some(Span { first, last }))
    }

    fn check_unused(&self, state: &State, window: Span) -> Result<(), OrochiError> {
        let (aggregate, shape) = (self.aggregate, self.aggregate.shape());
        let is_stored = |span| sealed::has_rows(aggregate, aggregate.storage, shape.bucket_column, span);
        let detail = if state.sealed.within(window).spans().any(is_stored) {
            "The aggregate already has history in the window.".into()
        } else if sealed::has_rows(aggregate, shape.source, shape.time.varattno, window) {
            format!("{} has rows in the window, which the aggregate would no longer reflect.", sql_name(shape.source))
        } else {
            return Ok(());
        };
        let hint = "Narrow the window, or pass overwrite => true if the imported rows include them.";
        Err(self.error(PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, hint))
    }

    fn check_alignment(&self, mut rest: Span) -> Result<(), OrochiError> {
        let buckets = &self.aggregate.shape().buckets;
        loop {
            let _scratch = ScratchContext::enter();
            let query = format!(
                "SELECT array_agg(orochi_internal.ticks(b) ORDER BY b)
                FROM (SELECT DISTINCT {} FROM {} WHERE {} ORDER BY 1 LIMIT {BUCKETS_PER_QUERY}) s (b)",
                self.bucket(),
                sql_name(self.aggregate.storage),
                self.condition(rest)
            );
            let ticks: Vec<i64> = fetch(&query, &[]).unwrap_or_default();
            if let Some(tick) = ticks.iter().find(|tick| buckets.evaluate(**tick) != Some(**tick)) {
                let detail = format!("{} is not the start of a bucket.", buckets.kind.literal(*tick));
                let hint = "Both aggregates need the same bucket width, origin and time zone.";
                return Err(self.error(PgSqlErrorCode::ERRCODE_INVALID_PARAMETER_VALUE, detail, hint));
            }
            let Some(last) = ticks.get(BUCKETS_PER_QUERY - 1) else { return Ok(()) };
            rest.first = last.saturating_add(1);
        }
    }
}
