//! The mover as a job of the maintenance worker.

use super::cleanup::{Cleanup, Next};
use super::{Effort, next_check, step};
use crate::columnar::write::pressure;
use crate::columnar::{am, settings};
use crate::monitor::counters::{self, Counter};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server, spi};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// Longest time between two signs of progress.
const STALL_LIMIT: Duration = Duration::from_secs(300);
/// Steps on one table before the others get their turn.
const STEPS: usize = 64;
/// After this long the mover yields to other jobs. It resumes with the next table.
const TIME_SLICE: Duration = Duration::from_secs(1);
/// An apparently unchanged table is rechecked this often, because an old snapshot may have ended or statistics may be disabled.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Why a table is skipped for a while.
struct Backoff {
    /// The table's change count when no work remained; `None` if a step failed.
    changes: Option<i64>,
    until: Instant,
    /// Work is known to be due by then.
    has_more: bool,
}

thread_local! {
    static BACKOFFS: RefCell<HashMap<Oid, Backoff>> = RefCell::new(HashMap::new());
    static CLEANUPS: RefCell<HashMap<Oid, Cleanup>> = RefCell::default();
    /// The most recently processed table.
    static LAST: Cell<Oid> = const { Cell::new(Oid::INVALID) };
}

/// The result of a step.
#[derive(Clone, Copy)]
enum Outcome {
    /// There may be more to do.
    More,
    /// Nothing is left to do, before the given time if there is one.
    Done(Option<Instant>),
    /// The table is locked, has lock waiters, or was dropped.
    Busy,
}

/// Registers the job. Once, in `_PG_init`.
pub fn register() {
    jobs::register(JobSpec { name: "mover", interval: settings::mover_naptime, stall_limit: STALL_LIMIT, run });
    needs::register(next_due);
}

/// The time until postponed work is due.
fn next_due() -> Option<Duration> {
    BACKOFFS.with_borrow(|is_backing_off| {
        let waiting = is_backing_off.values().filter(|rest| rest.has_more && settings::mover_enabled());
        waiting.map(|rest| rest.until.saturating_duration_since(Instant::now())).min()
    })
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    if !settings::mover_enabled() {
        return Ok(JobReport::default());
    }
    let mut report = JobReport::default();
    let started = Instant::now();
    let mut tables = server::transaction(tables);
    tables.sort_unstable_by_key(|table| table.oid.to_u32());
    let seen = tables.partition_point(|table| table.oid.to_u32() <= LAST.get().to_u32());
    tables.rotate_left(seen);
    pressure::keep_only(&tables.iter().map(|table| table.oid).collect::<Vec<_>>());
    let existing: HashSet<Oid> = tables.iter().map(|table| table.oid).collect();
    BACKOFFS.with_borrow_mut(|backoffs| backoffs.retain(|oid, _| existing.contains(oid)));
    CLEANUPS.with_borrow_mut(|cleanups| cleanups.retain(|oid, _| existing.contains(oid)));
    for table in &tables {
        if is_backing_off(table) {
            continue;
        }
        let known = CLEANUPS.with_borrow(|cleanups| cleanups.get(&table.oid).copied());
        let mut cleanup = known.unwrap_or_else(|| Cleanup::new(table.writes));
        cleanup.note_writes(table.writes);
        let (steps, rest) = move_rows(context, table, &mut cleanup);
        CLEANUPS.with_borrow_mut(|cleanups| cleanups.insert(table.oid, cleanup));
        report.work_done += steps as u64;
        report.more |= steps == STEPS;
        BACKOFFS.with_borrow_mut(|is_backing_off| match rest {
            Some(rest) => is_backing_off.insert(table.oid, rest),
            None => is_backing_off.remove(&table.oid),
        });
        LAST.set(table.oid);
        if context.should_stop() || started.elapsed() >= TIME_SLICE {
            report.more = true;
            break;
        }
    }
    Ok(report)
}

fn is_backing_off(table: &Table) -> bool {
    // Change statistics lag, but the backlog is counted at once.
    let unchanged =
        |changes| changes == table.changes && pressure::waiting(table.oid) < settings::row_store_rows() as u64;
    BACKOFFS.with_borrow(|is_backing_off| {
        let rest = is_backing_off.get(&table.oid);
        rest.is_some_and(|rest| rest.changes.is_none_or(unchanged) && Instant::now() < rest.until)
    })
}

/// Works on one table. Returns the number of steps, and the backoff if one is needed.
fn move_rows(context: &JobContext, table: &Table, cleanup: &mut Cleanup) -> (usize, Option<Backoff>) {
    let rest = |changes: Option<i64>, until: Option<Instant>| {
        let latest = Instant::now() + RECHECK_INTERVAL;
        let has_more = until.is_some() || changes.is_none();
        Some(Backoff { changes, until: until.map_or(latest, |until| until.min(latest)), has_more })
    };
    let what = format!("moving rows of table \"{}\"", table.name);
    for steps in 0..STEPS {
        if context.should_stop() {
            return (steps, None);
        }
        let mut outcome = context.attempt(&what, || one_step(table.oid, cleanup.effort()));
        // A table whose rows arrive faster than they are moved needs VACUUM too.
        let is_last = steps + 1 == STEPS && cleanup.effort() == Effort::Economic;
        outcome = match outcome {
            Some(Outcome::Done(until)) => context.attempt(&what, || clean_up(table.oid, cleanup, until)),
            Some(Outcome::More) if is_last => {
                context.attempt(&what, || clean_up(table.oid, cleanup, None)).and(outcome)
            }
            other => other,
        };
        match outcome {
            Some(Outcome::More) => context.progress(),
            Some(Outcome::Busy) => return (steps, None),
            Some(Outcome::Done(until)) => return (steps, rest(Some(table.changes), until)),
            None => {
                counters::add(Counter::MoverErrors, 1);
                return (steps, rest(None, None));
            }
        }
    }
    (STEPS, None)
}

struct Table {
    oid: Oid,
    /// The cumulative count of written rows.
    writes: i64,
    /// The same with deleted storage tuples and VACUUM runs. VACUUM may leave empty pages and a bloated index.
    changes: i64,
    name: String,
}

/// The columnar tables of the database.
fn tables() -> Vec<Table> {
    let query = "SELECT c.oid, pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid) \
                 + pg_stat_get_tuples_deleted(c.oid), pg_stat_get_tuples_deleted(c.reltoastrelid) \
                 + pg_stat_get_vacuum_count(c.reltoastrelid) + pg_stat_get_autovacuum_count(c.reltoastrelid), c.relname::text \
                 FROM pg_catalog.pg_class c JOIN pg_catalog.pg_am a ON a.oid = c.relam \
                 WHERE a.amname = 'columnar' AND c.relkind IN ('r', 'm') AND c.relpersistence <> 't'";
    spi::rows(spi::prepared(query, &[]), &[], |row| {
        let writes: i64 = row.value(2);
        Some(Table { oid: row.value(1), writes, changes: writes + row.value::<i64>(3), name: row.value(4) })
    })
}

/// One step on a table, unless its lock is unavailable.
fn one_step(oid: Oid, effort: Effort) -> Outcome {
    // A commit lost in a crash only returns its rows to the row store, so it can be asynchronous. That is not true of other jobs.
    server::set_for_transaction(c"synchronous_commit", c"off");
    // The lock is only tried, so the mover never queues.
    let Some(table) = OpenRel::try_table(oid, LockMode::ShareUpdateExclusive) else { return Outcome::Busy };
    if am::is_columnar(table.rel()) && step(table.rel(), effort, None) {
        Outcome::More
    } else {
        Outcome::Done(next_check(table.rel()))
    }
}

/// Vacuums behind the steps if that is due. `until` is when the steps must resume.
fn clean_up(oid: Oid, cleanup: &mut Cleanup, until: Option<Instant>) -> Outcome {
    let Some(table) = OpenRel::try_table(oid, LockMode::ShareUpdateExclusive) else { return Outcome::Busy };
    if !am::is_columnar(table.rel()) {
        return Outcome::Done(until);
    }
    match cleanup.run(table.rel()) {
        Next::Now => Outcome::More,
        Next::At(time) => Outcome::Done(Some(until.map_or(time, |until| until.min(time)))),
        Next::AfterChange => Outcome::Done(until),
    }
}
