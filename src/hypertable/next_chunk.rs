//! Pre-creates the next chunk, so that writers do not wait for it.

use super::chunk;
use super::definition::Definition;
use super::interval::Unit;
use super::key::Kind;
use super::span::Place;
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::error::OrochiError;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, Rel, pg_sys, server};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use pgrx::prelude::*;
use std::time::Duration;

/// How often the maintenance worker looks.
const PERIOD: Duration = Duration::from_secs(10);
/// A chunk takes some 10 ms, but its process may wait for room.
const STALL_LIMIT: Duration = Duration::from_secs(120);
/// A chunk is made when this part of the one before it is still to come, or a day if that is less.
const PART: i64 = 10;
/// The same where that is less than two looks.
const MIN_LEAD_TIME: i64 = 2 * PERIOD.as_micros() as i64;
/// `health()` warns when this part is left and there is no chunk yet.
const LATE_PART: i64 = 20;
const DAY: i64 = 86_400_000_000;

/// Makes it a job of every maintenance worker, and a check of health().
pub fn register() {
    jobs::register(JobSpec { name: "next chunks", interval: || PERIOD, stall_limit: STALL_LIMIT, run });
    health::register(check);
    needs::register(next_need);
}

/// The chunk after that of the present, which is not there yet. Who writes no rows of the present gets no chunks.
struct Missing {
    /// Its first tick.
    tick: i64,
    /// Microseconds until it is time to make it; not above 0 when it is.
    due_in: i64,
}

/// What is missing behind the chunk of the present, which is due when that chunk has at most `1 / part` left.
fn missing(table: Rel, definition: &Definition, part: i64) -> Option<Missing> {
    let column = definition.column;
    let now = now(column.kind)?;
    let Place::Chunk(span) = column.place_in(table, now) else { return None };
    let day = column.kind.unit().days().map_or(i64::MAX, |(day, _)| day.max(1));
    let length = span.last.saturating_sub(span.first);
    let soon = (i128::from(day) * i128::from(MIN_LEAD_TIME) / i128::from(DAY)) as i64;
    let left = span.last.saturating_sub(now).saturating_sub((length / part).min(day).max(soon));
    let tick = span.last.checked_add(1).filter(|next| column.kind.limits().has(*next))?;
    let due_in = i64::try_from(i128::from(left) * i128::from(DAY) / i128::from(day)).unwrap_or(i64::MAX);
    matches!(column.place_in(table, tick), Place::Gap(_)).then_some(Missing { tick, due_in })
}

/// The chunk that is missing and due.
fn due(table: Rel, definition: &Definition, part: i64) -> Option<i64> {
    missing(table, definition, part).filter(|missing| missing.due_in <= 0).map(|missing| missing.tick)
}

/// Time until the first hypertable needs its next chunk.
fn next_need() -> Option<Duration> {
    let of = |oid: pg_sys::Oid| {
        let table = OpenRel::try_table(oid, LockMode::AccessShare)?;
        let missing = Definition::of(table.rel()).and_then(|definition| missing(table.rel(), &definition, PART));
        table.unlock(LockMode::AccessShare);
        missing.map(|missing| Duration::from_micros(missing.due_in.max(0) as u64))
    };
    hypertables().unwrap_or_default().into_iter().filter_map(of).min()
}

/// The present as a tick; none for numbers, which mean what their user says.
fn now(kind: Kind) -> Option<i64> {
    // SAFETY: reads the clock.
    let now = unsafe { pg_sys::GetCurrentTimestamp() };
    match kind.unit() {
        Unit::Number => None,
        Unit::Day => Some(now.div_euclid(DAY)),
        Unit::Microsecond | Unit::Millisecond => Some(kind.from(Kind::TimestampTz, now)),
    }
}

/// The hypertables of the database.
fn hypertables() -> Result<Vec<pg_sys::Oid>, spi::Error> {
    Spi::connect(|client| {
        let found = client.select("SELECT hypertable::oid FROM orochi.hypertables", None, &[])?;
        found.filter_map(|row| row.get::<pg_sys::Oid>(1).transpose()).collect()
    })
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let mut report = JobReport::default();
    for oid in server::transaction(hypertables)? {
        let made = context.attempt("creating the next chunk of a hypertable", || {
            let Some(table) = OpenRel::try_table(oid, LockMode::AccessShare) else { return false };
            let Some(definition) = Definition::of(table.rel()) else { return false };
            let Some(tick) = due(table.rel(), &definition, PART) else { return false };
            // A lock holder may be waiting for S3, as ANALYZE of a cold chunk does. The next run tries again.
            server::set_for_transaction(c"lock_timeout", c"250ms");
            // Never here: what PostgreSQL evaluates meanwhile is the owner's, and this process works for others, too.
            match subtransaction::attempt(|| chunk::order(table.rel(), definition.column, &[tick])) {
                Err(failure) if !subtransaction::is_locked(&failure) => {
                    let detail = failure.detail.unwrap_or_default();
                    OrochiError::NotDone { what: failure.message, sqlstate: failure.sqlstate, detail, hint: None }
                        .raise()
                }
                made => made.unwrap_or(false),
            }
        });
        report.work_done += u64::from(made == Some(true));
        context.progress();
        if context.should_stop() {
            break;
        }
    }
    Ok(report)
}

/// Adds a row for each hypertable whose next chunk is late.
fn check(rows: &mut Vec<HealthRow>) {
    for (oid, name) in health::query::<pg_sys::Oid>("SELECT hypertable::oid, hypertable::text FROM orochi.hypertables")
    {
        let look = || {
            let table = OpenRel::try_table(oid, LockMode::AccessShare)?;
            Definition::of(table.rel()).and_then(|definition| due(table.rel(), &definition, LATE_PART))
        };
        if let Ok(Some(_)) = subtransaction::look(look) {
            let detail = "The current chunk ends soon and the next chunk does not exist yet. The first insert into its range will wait for chunk creation.";
            let hint = "Check in orochi.workers() that the maintenance worker is running. If no worker slot is free, increase max_worker_processes.";
            rows.push(HealthRow::new("next chunk", Status::Warn, detail).object(name).hint(hint));
        }
    }
}
