//! Pre-creates the next chunk, so that writers do not wait for it.

use super::chunk;
use super::definition::Definition;
use super::interval::Unit;
use super::key::Kind;
use super::span::Coverage;
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, backend};
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, Rel, spi};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use std::time::Duration;

/// How often the maintenance worker checks.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Creation takes about 10 ms, but may wait for a worker slot.
const STALL_LIMIT: Duration = Duration::from_secs(120);
/// A chunk is created when a tenth of its predecessor remains, but at most a day ahead.
const LEAD_DIVISOR: i64 = 10;
/// But at least two polls ahead.
const MIN_LEAD_TIME: i64 = 2 * POLL_INTERVAL.as_micros() as i64;
/// `health()` warns if the chunk is still missing when a twentieth remains.
const WARNING_DIVISOR: i64 = 20;
const DAY: i64 = 86_400_000_000;

/// Registers the maintenance job and the health check.
pub fn register() {
    jobs::register(JobSpec { name: "next chunks", interval: || POLL_INTERVAL, stall_limit: STALL_LIMIT, run });
    health::register(check);
    needs::register(next_need);
}

/// The missing successor of the current chunk. A hypertable without a current chunk gets none.
struct MissingChunk {
    /// Its first tick.
    tick: i64,
    /// Microseconds until it is due; not positive once it is.
    due_in: i64,
}

/// The successor is due when at most `1 / divisor` of the current chunk remains.
fn missing(table: Rel, definition: &Definition, divisor: i64) -> Option<MissingChunk> {
    let column = definition.column;
    let now = now(column.kind)?;
    let Coverage::Chunk(span) = column.coverage(table, now) else { return None };
    let day = column.kind.unit().days().map_or(i64::MAX, |(day, _)| day.max(1));
    let length = span.last.saturating_sub(span.first);
    let soon = (i128::from(day) * i128::from(MIN_LEAD_TIME) / i128::from(DAY)) as i64;
    let left = span.last.saturating_sub(now).saturating_sub((length / divisor).min(day).max(soon));
    let tick = span.last.checked_add(1).filter(|next| column.kind.limits().has(*next))?;
    let due_in = i64::try_from(i128::from(left) * i128::from(DAY) / i128::from(day)).unwrap_or(i64::MAX);
    matches!(column.coverage(table, tick), Coverage::Gap(_)).then_some(MissingChunk { tick, due_in })
}

/// The chunk that is missing and due.
fn due(table: Rel, definition: &Definition, divisor: i64) -> Option<i64> {
    missing(table, definition, divisor).filter(|missing| missing.due_in <= 0).map(|missing| missing.tick)
}

/// Time until the first hypertable needs its next chunk.
fn next_need() -> Option<Duration> {
    let of = |oid: Oid| {
        let table = OpenRel::try_table(oid, LockMode::AccessShare)?;
        let missing =
            Definition::of(table.rel()).and_then(|definition| missing(table.rel(), &definition, LEAD_DIVISOR));
        table.unlock(LockMode::AccessShare);
        missing.map(|missing| Duration::from_micros(missing.due_in.max(0) as u64))
    };
    hypertables().into_iter().filter_map(of).min()
}

/// The current time as a tick; `None` for integer columns.
fn now(kind: Kind) -> Option<i64> {
    let now = backend::clock_timestamp();
    match kind.unit() {
        Unit::Number => None,
        Unit::Day => Some(now.div_euclid(DAY)),
        Unit::Microsecond | Unit::Millisecond => Some(kind.from(Kind::TimestampTz, now)),
    }
}

/// The hypertables of the database.
fn hypertables() -> Vec<Oid> {
    spi::column("SELECT hypertable::oid FROM orochi.hypertables", &[])
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let mut report = JobReport::default();
    for oid in server::transaction(hypertables) {
        let created = context.attempt("creating the next chunk of a hypertable", || {
            let Some(table) = OpenRel::try_table(oid, LockMode::AccessShare) else { return false };
            let Some(definition) = Definition::of(table.rel()) else { return false };
            let Some(tick) = due(table.rel(), &definition, LEAD_DIVISOR) else { return false };
            // A lock holder may be waiting for S3, as ANALYZE of a cold chunk does. The next run tries again.
            server::set_for_transaction(c"lock_timeout", c"250ms");
            // Never in this process, which serves all roles: creating a chunk can evaluate the owner's code.
            match subtransaction::attempt(|| chunk::create_in_worker(table.rel(), definition.column, &[tick])) {
                Err(failure) if !subtransaction::is_locked(&failure) => {
                    let detail = failure.detail.unwrap_or_default();
                    OrochiError::OperationFailed {
                        what: failure.message,
                        sqlstate: failure.sqlstate,
                        detail,
                        hint: None,
                    }
                    .raise()
                }
                created => created.unwrap_or(false),
            }
        });
        report.work_done += u64::from(created == Some(true));
        context.progress();
        if context.should_stop() {
            break;
        }
    }
    Ok(report)
}

/// Adds a row for each hypertable whose next chunk is late.
fn check(rows: &mut Vec<HealthRow>) {
    for (oid, name) in health::query::<Oid>("SELECT hypertable::oid, hypertable::text FROM orochi.hypertables") {
        let look = || {
            let table = OpenRel::try_table(oid, LockMode::AccessShare)?;
            Definition::of(table.rel()).and_then(|definition| due(table.rel(), &definition, WARNING_DIVISOR))
        };
        if let Ok(Some(_)) = subtransaction::probe(look) {
            let detail = "The current chunk ends soon and the next chunk does not exist yet. The first insert into its range will wait for chunk creation.";
            let hint = "Check in orochi.workers() that the maintenance worker is running. If no worker slot is free, increase max_worker_processes.";
            rows.push(HealthRow::new("next chunk", Status::Warn, detail).object(name).hint(hint));
        }
    }
}
