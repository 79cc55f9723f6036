//! Materializes stale buckets.
//!
//! 1. Raise the threshold and commit, so that new writers log their changes below it.
//! 2. Wait for the writers that may have read the old threshold, on all nodes, and advance the watermark.
//! 3. Recompute stale buckets below the watermark, one batch in each transaction.
//!
//! Later buckets are stored too, because `materialized_only` can be set at any time. They stay stale.

use super::aggregate::Aggregate;
use super::ranges::{Ranges, below};
use super::state::{self, State};
use super::{capture, compute, fetch, group_indexes, table_ddl, triggers, unsupported};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::transaction::snapshot::{self, Isolation};
use crate::hypertable::default_interval;
use crate::hypertable::definition::Definition;
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::capture as error_capture;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::transaction::subtransaction;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, check_for_interrupts, server, spi};
use pgrx::spi::quote_literal;
use pgrx::{PgSqlErrorCode, pg_extern};
use std::time::{Duration, Instant};

const MAX_RANGES_PER_BATCH: usize = 100;
/// A batch without rows makes the next one this much wider, which skips empty centuries in a few steps.
const GROWTH: i64 = 16;
/// How long a node waits for its copy of a committed threshold.
const THRESHOLD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Batching {
    /// 0 means a single batch. The default is one chunk interval.
    buckets_per_batch: Option<u32>,
    /// Counts batches that store rows; 0 means no limit.
    max_batches_per_execution: Option<u32>,
    refresh_newest_first: Option<bool>,
    /// Leaves out the buckets above the watermark, if queries compute them anyway.
    skip_real_time_buckets: Option<bool>,
}

pub struct Refresh {
    pub view: Oid,
    /// Whole buckets.
    pub window: Span,
    pub force: bool,
    pub batching: Batching,
}

/// An older snapshot would miss rows that were written without an invalidation.
pub fn require_read_committed(aggregate: &Aggregate) -> Result<(), OrochiError> {
    (snapshot::isolation() == Isolation::Statement).ok_or_else(|| {
        let what = format!("cannot materialize continuous aggregate {} at this isolation level", aggregate.name());
        unsupported(what, "The transaction's snapshot may miss committed rows.", "Use READ COMMITTED.")
    })
}

/// Replaces the stored rows of whole buckets, and returns how many there are now. To be called within [`State::update`].
pub fn materialize(aggregate: &Aggregate, buckets: &Ranges) -> u64 {
    // The locks keep the triggers from being dropped.
    aggregate.shape().tables().for_each(|table| drop(OpenRel::table(table, LockMode::AccessShare)));
    triggers::require(aggregate).or_raise();
    let storage = sql_name(aggregate.storage);
    let insert = format!("INSERT INTO {storage} SELECT * FROM {}", compute::from_item(aggregate));
    let replace = |span| {
        let stored = compute::condition(aggregate, aggregate.storage, aggregate.shape().bucket_column, span);
        spi::run(&format!("DELETE FROM {storage} WHERE {stored}"));
        if aggregate.materialized_only {
            state::invalidate_descendants(aggregate, span);
        }
        compute::execute(aggregate, &insert, &[], span, None)
    };
    let any_row = |test: &str| {
        let query = format!("SELECT FROM {} WHERE {test} LIMIT 1", compute::from_item(aggregate));
        buckets.spans().any(|span| compute::execute(aggregate, &query, &[], span, None) > 0)
    };
    group_indexes::store(aggregate, || buckets.spans().map(replace).sum(), any_row)
}

/// Steps 1 and 2 within one transaction, which locks the state. False if other nodes may ignore an uncommitted threshold.
pub fn track_uncommitted(aggregate: &Aggregate, boundary: i64) -> bool {
    if Distribution::of(aggregate.state).is_some() && map::cluster_version() < Version::V2 {
        return false;
    }
    let is_raised = State::update(aggregate, |state| {
        state.threshold = state.threshold.max(aggregate.shape().threshold_for(boundary));
        let is_raised = boundary > state.watermark;
        state.watermark = state.watermark.max(boundary);
        is_raised
    });
    if is_raised {
        wait_on_all_nodes(aggregate, boundary);
    }
    true
}

/// Where the steps of a refresh run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Steps {
    /// In the caller's transaction.
    Inline,
    Transactions,
    /// Each also in a subtransaction, so that the caller can clean up after an error.
    RecoverableTransactions,
}

/// Runs a body that may [`commit`], and commits after it.
fn committing(body: impl FnOnce()) {
    // SAFETY: the caller's portal holds all active snapshots, and no relation stays open. An abort disconnects SPI.
    unsafe {
        pg_sys::SPI_connect_ext(pg_sys::SPI_OPT_NONATOMIC as i32);
        body();
        pg_sys::SPI_commit();
        pg_sys::SPI_finish();
    }
}

fn commit() {
    // SAFETY: it is called only within `committing`, between steps, where no relation is open.
    unsafe { pg_sys::SPI_commit() };
    server::set_for_transaction(c"transaction_isolation", c"read committed");
}

impl Refresh {
    pub fn whole(view: Oid) -> Self {
        Self { view, window: Span::ALL, force: false, batching: Batching::default() }
    }

    /// Commits the current transaction and each step. Only for a top-level statement or a non-atomic CALL.
    pub fn run(&self) {
        committing(|| self.run_steps(Steps::Transactions));
    }

    /// The same for a new aggregate, which is dropped if its query fails: it would also make retention fail. After a
    /// cancellation it stays, with the batches that are done.
    pub fn run_or_drop(&self) {
        committing(|| {
            commit();
            let name = sql_name(self.view);
            let Err(error) = error_capture::catch(|| self.run_steps(Steps::RecoverableTransactions)) else { return };
            let drop_view =
                || server::with_snapshot(|| spi::run(&format!("DROP MATERIALIZED VIEW {}", sql_name(self.view))));
            if error.failure().sqlstate != PgSqlErrorCode::ERRCODE_QUERY_CANCELED
                && subtransaction::attempt(drop_view).is_ok()
            {
                commit();
            } else {
                OrochiError::OperationFailed {
                    what: format!("continuous aggregate {name} was created, but not materialized"),
                    sqlstate: PgSqlErrorCode::ERRCODE_WARNING,
                    detail: "Its creation was committed before the refresh began.".into(),
                    hint: Some("Refresh it, or drop it."),
                }
                .warn();
            }
            error.rethrow()
        });
    }

    /// For the transaction that has created the aggregate, and so excludes all writers.
    pub fn run_in_creating_transaction(&self) {
        self.run_steps(Steps::Inline);
    }

    fn step<R>(&self, steps: Steps, body: impl FnOnce(&Aggregate) -> R) -> R {
        if steps != Steps::Inline {
            commit();
        }
        let _scratch = ScratchContext::enter();
        let run = || server::with_snapshot(|| body(&Aggregate::owned(self.view, LockMode::AccessShare)));
        if steps == Steps::RecoverableTransactions { subtransaction::atomically(run) } else { run() }
    }

    fn run_steps(&self, steps: Steps) {
        let (raised, width) =
            self.step(steps, |aggregate| (self.raise_threshold(aggregate), self.batch_width(aggregate)));
        if let Some(boundary) = raised {
            self.step(steps, |aggregate| wait_on_all_nodes(aggregate, boundary));
        }
        let mut batches_left = self.batching.max_batches_per_execution.filter(|limit| *limit > 0).unwrap_or(u32::MAX);
        let (mut pending, mut budget) = (Ranges::from(self.window), width);
        while !pending.is_empty() && batches_left > 0 {
            let rows = self.step(steps, |aggregate| {
                State::update(aggregate, |state| {
                    // A restore may have replaced the state since step 1.
                    let raised =
                        raised.filter(|boundary| aggregate.shape().threshold_for(*boundary) <= state.threshold);
                    state.watermark = state.watermark.max(raised.unwrap_or(i64::MIN));
                    let tracked = below(state.watermark);
                    let stale = pending.intersection(&state.stale());
                    let untracked = stale.minus(&tracked.into());
                    let is_skipped = self.batching.skip_real_time_buckets == Some(true) && !aggregate.materialized_only;
                    if !is_skipped && !untracked.is_empty() {
                        materialize(aggregate, &untracked);
                    }
                    let batch = self.next_batch(aggregate, &stale.within(tracked), budget);
                    pending = stale.within(tracked).minus(&batch);
                    state.materialized = state.materialized.union(&batch);
                    materialize(aggregate, &batch)
                })
            });
            budget = if rows == 0 { budget.saturating_mul(GROWTH) } else { width };
            batches_left -= u32::from(rows > 0);
        }
    }

    /// Returns the next watermark, if it advances. It stays below the open bucket and the end of the data, so that in-order writes log nothing.
    fn raise_threshold(&self, aggregate: &Aggregate) -> Option<i64> {
        if self.force && !triggers::are_installed(aggregate) {
            table_ddl::unobserved(|| {
                triggers::remove(aggregate);
                triggers::install(aggregate);
            });
            state::invalidate(aggregate, &Span::ALL.into(), None);
        }
        // Checked before the state gets a row, which a running restore is about to load.
        triggers::require(aggregate).or_raise();
        State::update(aggregate, |state| {
            if self.force {
                state.materialized = state.materialized.minus(&self.window.into());
                state::invalidate_descendants(aggregate, self.window);
            }
            let (shape, open) = (aggregate.shape(), aggregate.shape().buckets.open());
            let end = self.window.last.saturating_add(1).min(open.unwrap_or(i64::MAX));
            let newest = (end > state.watermark).then(|| newest_time(aggregate, state.watermark))??;
            let boundary = end.min(if open.is_some() {
                shape.buckets.last(newest).saturating_add(1)
            } else {
                shape.buckets.floor(newest)
            });
            state.threshold = state.threshold.max(shape.threshold_for(boundary));
            (boundary > state.watermark).then_some(boundary)
        })
    }

    fn batch_width(&self, aggregate: &Aggregate) -> i64 {
        let (shape, bucket) = (aggregate.shape(), aggregate.shape().buckets.typical_width());
        match self.batching.buckets_per_batch {
            Some(0) => i64::MAX,
            Some(count) => bucket.saturating_mul(count.into()),
            None => (chunk_width(shape.hypertable) / default_interval::scale(shape.hypertable)).max(bucket),
        }
    }

    /// Whole buckets from one end of `pending`, about `budget` ticks in all.
    fn next_batch(&self, aggregate: &Aggregate, pending: &Ranges, mut budget: i64) -> Ranges {
        let (buckets, mut batch) = (&aggregate.shape().buckets, Vec::new());
        let newest_first = self.batching.refresh_newest_first != Some(false);
        let spans: Vec<_> = if newest_first { pending.spans().rev().collect() } else { pending.spans().collect() };
        for span in spans.into_iter().take(MAX_RANGES_PER_BATCH) {
            let wanted = if newest_first {
                let first =
                    Some(span.last.saturating_sub(budget - 1)).filter(|first| *first > buckets.kind.limits().first / 2);
                Span { first: first.unwrap_or(i64::MIN), ..Span::ALL }
            } else {
                let first = extreme_time(aggregate, "min", span).map_or(span.last, |oldest| buckets.floor(oldest));
                Span { last: first.saturating_add(budget - 1).min(span.last), ..Span::ALL }
            };
            let taken = span.and(buckets.covering(wanted));
            batch.push(taken);
            budget = (budget - 1).saturating_sub_unsigned(taken.last.abs_diff(taken.first));
            if budget <= 0 {
                break;
            }
        }
        batch.into_iter().collect()
    }
}

pub fn chunk_width(hypertable: Oid) -> i64 {
    let Definition { column, options } = Definition::required(OpenRel::table(hypertable, LockMode::AccessShare).rel());
    let chunk = column.kind.bucket_span(options.interval.around(column.kind.unit(), 0));
    chunk.last.saturating_sub(chunk.first).saturating_add(1)
}

fn newest_time(aggregate: &Aggregate, first: i64) -> Option<i64> {
    extreme_time(aggregate, "max", Span { first, ..Span::ALL })
}

fn extreme_time(aggregate: &Aggregate, function: &str, span: Span) -> Option<i64> {
    let (table, time) = (aggregate.shape().hypertable, aggregate.shape().hypertable_time);
    let (column, condition) = (
        OpenRel::table(table, LockMode::AccessShare).rel().sql_column(time),
        compute::condition(aggregate, table, time, span),
    );
    if let kind @ Kind::Uuid = aggregate.shape().hypertable_kind {
        // UUIDs have no min and max.
        let (table, order) = (sql_name(table), if function == "max" { "DESC" } else { "ASC" });
        let query = format!("SELECT t.{column} FROM {table} t WHERE {condition} ORDER BY 1 {order} LIMIT 1");
        return fetch::<pgrx::Uuid>(&query, &[]).map(|uuid| kind.bucket_tick(kind.received(uuid.as_bytes())));
    }
    fetch(
        &format!("SELECT orochi_internal.ticks({function}({column})) FROM {} WHERE {condition}", sql_name(table)),
        &[],
    )
}

fn wait_on_all_nodes(aggregate: &Aggregate, boundary: i64) {
    capture::wait_for_writers(aggregate);
    if Distribution::of(aggregate.state).is_some() && map::current().or_raise().is_some() {
        let call = format!(
            "SELECT orochi_internal.wait_for_writers({}, '{}')",
            quote_literal(aggregate.name()),
            aggregate.shape().threshold_for(boundary)
        );
        aggregate.as_owner(|| spi::run_with("SELECT orochi.run_on_nodes($1)", &[call.into()]));
    }
}

/// Step 2 on another node, which may not have finished the two-phase commit of step 1.
#[pg_extern(sql = false)]
fn wait_for_writers(view: RegClass, threshold: i64) {
    let (aggregate, deadline) = (Aggregate::owned(view.0, LockMode::AccessShare), Instant::now() + THRESHOLD_TIMEOUT);
    while state::tick(&aggregate, "threshold") < threshold {
        if Instant::now() > deadline {
            OrochiError::OperationFailed {
                what: format!("could not refresh continuous aggregate {}", aggregate.name()),
                sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
                detail: "A node has not committed the new invalidation threshold.".into(),
                hint: Some("Retry when orochi.health() shows no in-doubt transaction."),
            }
            .raise();
        }
        std::thread::sleep(POLL_INTERVAL);
        check_for_interrupts();
    }
    capture::wait_for_writers(&aggregate);
}
