//! Health checks and metrics of the workers.

use super::registry::{self, LAUNCHER, Registry, SLOTS};
use super::slot::{State, View};
use super::watch::{self, Verdict};
use super::{EXTENSION, clock, jobs, plan, services, sql};
use crate::monitor::health::{HealthRow, Status};
use crate::monitor::metrics::MetricRow;
use crate::pg::server::{self, database};
use crate::workers::settings;
use std::time::Duration;

const CHECK: &str = "workers";
/// An error counts for the check this long.
const RECENT: Duration = Duration::from_secs(600);
/// A process that is missing for less than this is on its way: after a start, a promotion, or the end of the one before.
const GRACE: Duration = Duration::from_secs(6);
/// The number of consecutive early exits that the check reports.
const LOSSES: u32 = 3;
/// A database that waits longer for its turn indicates too few worker slots.
const LONG_WAIT: Duration = Duration::from_secs(30);
/// Worker processes that Orochi needs for good: the launcher, and one that goes from database to database.
const OWN: usize = 2;
/// Worker processes that chunks, jobs and parallel queries want.
const TRANSIENT: usize = 2;
/// Those that come and go, by their kind.
const TRANSIENT_KINDS: [&str; 7] = [
    "parallel worker",
    "orochi chunk maker",
    "orochi chunk compactor",
    "orochi tier publisher",
    "orochi aggregate probe",
    super::JOB_KIND,
    super::detached::KIND,
];

/// Checks the workers of the server, and the free worker slots.
pub fn check(rows: &mut Vec<HealthRow>) {
    let Some(registry) = registry::get() else { return };
    if server::in_recovery() {
        return rows.push(HealthRow::new(CHECK, Status::Ok, "The server is a standby; workers start after promotion."));
    }
    let (mut views, held) = (registry.views(), registry.held());
    look_here(registry, &views);
    views.extend(services::views(registry));
    let found = rows.len();
    let now = clock::now();
    let wanted = views.iter().filter(|view| !held.contains(&view.database) || view.slot == LAUNCHER);
    rows.extend(wanted.filter_map(|view| finding(registry, view, now)));
    rows.extend(errors(&views, now));
    if rows.len() == found {
        let live = views.iter().filter(|view| view.state.is_live()).count();
        let resting = views.iter().filter(|view| view.state == State::Resting).count();
        let detail = format!("{live} workers are running; {resting} databases are idle.");
        rows.push(HealthRow::new(CHECK, Status::Ok, detail));
    }
    rows.push(check_slots(registry, &views, now));
}

/// This database has the extension, of which the launcher may not know yet.
fn look_here(registry: &Registry, views: &[View]) {
    let current = database::current();
    let known = views.iter().any(|view| view.database == current.to_u32());
    if !known && registry.free_slot().is_some() && database::has_extension(EXTENSION) {
        registry.ask_for_look(current.to_u32());
    }
}

fn object(view: &View) -> String {
    match sql::database_name(view) {
        Some(database) => format!("{} worker of database \"{database}\"", sql::kind(view)),
        None => sql::kind(view).to_owned(),
    }
}

/// What is wrong with a worker now.
fn finding(registry: &Registry, view: &View, now: i64) -> Option<HealthRow> {
    let row = |detail: String| HealthRow::new(CHECK, Status::Fail, detail).object(object(view));
    let restarts =
        "The worker is being restarted. If that fails, restart it manually. Run: SELECT orochi.start_workers();";
    match watch::judge(view, now, settings::worker_heartbeat_timeout()) {
        Verdict::Healthy => None,
        Verdict::Missing => {
            let since = if view.left_at != 0 { view.left_at } else { registry.missed_since(now) };
            let (missing, losses) = (clock::between(since, now), view.losses);
            // A database that has turned out not to have the extension is none of the check's business.
            if view.state == State::NoExtension || (missing < GRACE && losses < LOSSES) {
                return None;
            }
            let seconds = missing.as_secs();
            let detail = if losses < LOSSES {
                format!("The worker has not been running for {seconds} s.")
            } else {
                format!(
                    "The worker has exited {losses} times shortly after starting. The next attempt is within a minute."
                )
            };
            Some(row(detail).hint("Check the server log, and that max_worker_processes leaves a free slot."))
        }
        Verdict::NotStarted(age) => Some(
            row(format!("The worker was requested {} s ago and has not started.", age.as_secs()))
                .hint("Check the server log."),
        ),
        Verdict::Silent(time) => {
            let detail = format!("Worker process {} has sent no heartbeat for {} s.", view.pid, time.as_secs());
            Some(row(detail).hint(restarts))
        }
        Verdict::Stalled(time) => {
            let job = view.job.and_then(jobs::name).unwrap_or("its loop");
            let (pid, seconds) = (view.pid, time.as_secs());
            Some(row(format!("Worker process {pid} has made no progress in {job} for {seconds} s.")).hint(restarts))
        }
    }
}

/// Recent errors, without their texts: those are for `orochi.workers()`, which knows who may see them.
fn errors(views: &[View], now: i64) -> Vec<HealthRow> {
    let recent = |view: &&View| view.error_at != 0 && clock::between(view.error_at, now) < RECENT;
    let row = |view: &View| {
        let detail = format!(
            "The worker reported an error {} s ago; {} of {} job runs have failed.",
            clock::between(view.error_at, now).as_secs(),
            view.failures,
            view.runs
        );
        HealthRow::new(CHECK, Status::Warn, detail)
            .object(object(view))
            .hint("Check last_error in orochi.workers(), and the server log. The warning clears 10 minutes after the last error.")
    };
    views.iter().filter(recent).map(row).collect()
}

/// Whether `max_worker_processes` is high enough.
fn check_slots(registry: &Registry, views: &[View], now: i64) -> HealthRow {
    let limit = usize::try_from(server::max_worker_processes()).unwrap_or(0);
    let ours = |pid: &i32| views.iter().any(|view| view.pid == *pid);
    let mut others = server::process::background_workers();
    others.retain(|pid| !ours(pid));
    let present = others.len();
    let passes = |kind: &str| TRANSIENT_KINDS.contains(&kind);
    others.retain(|pid| server::process::background_worker_kind(*pid).is_some_and(|kind| !passes(&kind)));
    let own = OWN + views.iter().filter(|view| view.slot >= SLOTS).count();
    let enough = others.len() + own + TRANSIENT;
    let row = |status, detail: String| HealthRow::new("max_worker_processes", status, detail);
    let hint = |enough: usize| {
        format!(
            "Raise max_worker_processes to {enough} or more, then restart the server. Do so on its standbys first. Run: ALTER SYSTEM SET max_worker_processes = {enough};"
        )
    };
    let live = views.iter().filter(|view| view.slot != LAUNCHER && view.state.is_live()).count();
    let (waiting, since) = registry.waiting();
    let waited = clock::between(since, now);
    if since != 0 && waited >= LONG_WAIT {
        let detail = format!(
            "{waiting} databases have been waiting up to {} s for a maintenance worker: other processes use {present} of {limit} worker slots.",
            waited.as_secs()
        );
        let status = if live == 0 { Status::Fail } else { Status::Warn };
        return row(status, detail).hint(hint(enough.max(plan::processes_for(live + waiting, present))));
    }
    if limit < others.len() + (OWN + TRANSIENT).max(own + 1) {
        let detail = format!(
            "Of {limit} worker slots, Orochi needs {own} and pipelines and other workers use {}, which leaves too few for chunk creation, jobs and parallel queries.",
            others.len()
        );
        return row(Status::Warn, detail).hint(hint(enough));
    }
    row(Status::Ok, format!("{} of {limit} worker slots are in use.", present + live + 1))
}

/// Adds the workers' metrics.
pub fn measure(rows: &mut Vec<MetricRow>) {
    let Some(registry) = registry::get() else { return };
    let now = clock::now();
    for view in registry.views().into_iter().chain(services::views(registry)) {
        let mut add = |name, value, help| {
            let row = MetricRow::new(name, value, help).label("kind", sql::kind(&view));
            rows.push(match sql::database_name(&view) {
                Some(database) => row.label("database", database),
                None => row,
            });
        };
        let up = if view.state.is_live() || view.state == State::Resting { 1.0 } else { 0.0 };
        add("worker_up", up, "1 if the worker has a process, or rests because it has nothing to do.");
        if view.heartbeat != 0 && view.state.is_live() {
            let age = clock::between(view.heartbeat, now).as_secs_f64();
            add("worker_heartbeat_age_seconds", age, "Time since the worker's last sign of life.");
        }
        add("worker_restarts_total", view.restarts as f64, "Starts of the worker after its first.");
        if view.slot == LAUNCHER || view.slot >= SLOTS {
            continue;
        }
        add("worker_job_runs_total", view.runs as f64, "Job runs of the worker.");
        add("worker_job_failures_total", view.failures as f64, "Job runs of the worker that failed.");
        add("worker_work_done_total", view.work_done as f64, "Units of work that the worker's jobs have reported.");
    }
}
