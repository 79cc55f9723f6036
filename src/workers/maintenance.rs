//! The maintenance worker of one database: runs the registered jobs one at a time, and exits when idle.

use super::jobs::{self, JobContext, JobSpec};
use super::process::{self, PERIOD};
use super::registry::{self, LAUNCHER, Registry};
use super::slot::Slot;
use super::watcher::Watcher;
use super::{Argument, EXTENSION, clock, needs};
use crate::pg::error::Failure;
use crate::pg::pg_sys;
use crate::pg::server::worker::{self, WorkMemory};
use crate::pg::server::{self, database};
use std::ffi::CString;
use std::time::{Duration, Instant};

/// The worker's name in `orochi.workers()`.
pub const NAME: &str = "maintenance";
/// `backend_type` of the process.
pub const KIND: &str = "orochi maintenance";
/// Entry function, as the server looks it up.
pub const FUNCTION: &str = "orochi_maintenance_main";

/// How often the worker looks whether its database still has the extension. DROP EXTENSION stops the worker
/// itself; this is for a drop that went another way, such as DROP SCHEMA.
const EXTENSION_CHECK_PERIOD: Duration = Duration::from_secs(5);
/// After failures in a row, the next run waits twice as long each time, but no longer than this.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// A worker that has had nothing to do for this time ends, unless it is the only one.
const LINGER: Duration = Duration::from_secs(60);
/// But not if it would have to come back this soon.
const MIN_ABSENCE: Duration = Duration::from_secs(20);
/// After a change the database is looked at again: statistics come late, and a snapshot may have kept rows.
const RECHECK_DELAY: Duration = Duration::from_secs(60);
/// A worker that has work gives way to databases that wait after this time.
const TIME_SLICE: Duration = Duration::from_secs(10);

/// The process. It returns, and so ends without a message, when it is not needed any more.
pub fn run(argument: u64) {
    let Some(registry) = registry::get() else { return };
    let Argument { slot: index, generation } = Argument::unpack(argument);
    let Some(slot) = process::enter(registry, index, generation) else { return };
    if slot.stop_requested() {
        return;
    }
    worker::begin(Some(pg_sys::Oid::from(slot.database())));
    process::start_heartbeat();
    // A writer that waits for the mover's processor may be the one that flushes the WAL for all.
    server::process::enable_yielding();
    Maintenance::new(registry, slot, index).serve();
}

struct Maintenance {
    registry: &'static Registry,
    slot: &'static Slot,
    index: usize,
    context: JobContext,
    memory: WorkMemory,
    jobs: Vec<Scheduled>,
    extension_checked_at: Option<Instant>,
    watcher: Watcher,
    started: Instant,
    /// The time of the last work or request.
    last_work: Instant,
    /// The time of the last request, until the second check after it.
    asked_at: Option<Instant>,
    /// The only worker stays, to watch the launcher. Without anything to do it runs no jobs until then.
    dozes_until: Option<Instant>,
}

/// A job and its next run.
struct Scheduled {
    spec: JobSpec,
    due: Instant,
    started: Option<Instant>,
    failures_in_row: u32,
    /// The last run has left work.
    has_more: bool,
}

impl Maintenance {
    fn new(registry: &'static Registry, slot: &'static Slot, index: usize) -> Self {
        let scheduled =
            |spec| Scheduled { spec, due: Instant::now(), started: None, failures_in_row: 0, has_more: false };
        Self {
            registry,
            slot,
            index,
            context: JobContext::new(registry, slot, index),
            memory: WorkMemory::new(),
            jobs: jobs::all().into_iter().map(scheduled).collect(),
            extension_checked_at: None,
            watcher: Watcher::default(),
            started: Instant::now(),
            last_work: Instant::now(),
            asked_at: None,
            dozes_until: None,
        }
    }

    fn serve(mut self) {
        while !self.slot.stop_requested() {
            if !self.has_extension() {
                return self.slot.find_absent();
            }
            self.watcher.round(self.registry, |view| view.slot == LAUNCHER);
            if self.slot.take_asked() {
                self.last_work = Instant::now();
                self.asked_at = Some(Instant::now());
                self.dozes_until = None;
            }
            if self.dozes_until.is_none_or(|until| until <= Instant::now()) {
                self.dozes_until = None;
                self.run_jobs();
            }
            worker::report_statistics();
            if !self.slot.stop_requested() && self.may_rest() {
                return;
            }
            process::turn(self.slot, self.time_to_next());
        }
    }

    fn run_jobs(&mut self) {
        for job in 0..self.jobs.len() {
            if !self.slot.stop_requested() && self.jobs[job].due <= Instant::now() {
                self.run_job(job);
                process::turn(self.slot, Duration::ZERO);
            }
        }
    }

    /// True if the process is to end because the database does not need it now, or others need it more.
    fn may_rest(&mut self) -> bool {
        let is_idle = self.jobs.iter().all(|job| !job.has_more);
        let idle_for = self.last_work.elapsed();
        let must = (is_idle || self.started.elapsed() >= TIME_SLICE)
            && ((is_idle && self.registry.is_pressed()) || self.registry.take_wanted());
        if !must && (!is_idle || idle_for < LINGER || self.dozes_until.is_some()) {
            return false;
        }
        let next = if is_idle { self.next_need() } else { Duration::ZERO };
        if !must && next < MIN_ABSENCE {
            // Asking costs a few queries.
            self.last_work = Instant::now().checked_sub(LINGER - MIN_ABSENCE / 2).unwrap_or(self.last_work);
            return false;
        }
        let rests = self.registry.rest(self.index, clock::now().saturating_add(clock::micros(next)), must);
        if !rests {
            self.asked_at = None;
            self.dozes_until = Instant::now().checked_add(next);
        }
        rests
    }

    /// Time until the database needs a worker again though nobody asks.
    fn next_need(&mut self) -> Duration {
        let next = self.memory.guarded(|| server::transaction(needs::next)).unwrap_or_else(|failure| {
            process::record(self.registry, self.index, "scheduling the next run", failure);
            RECHECK_DELAY
        });
        let Some(asked) = self.asked_at else { return next };
        // Jobs that have not run since the last request keep their schedule.
        let unseen = self.jobs.iter().filter(|job| job.started.is_none_or(|started| started < asked));
        let unseen = unseen.map(|job| job.due.saturating_duration_since(Instant::now())).min();
        next.min(unseen.unwrap_or(RECHECK_DELAY)).min(RECHECK_DELAY)
    }

    fn time_to_next(&self) -> Duration {
        if self.dozes_until.is_some() {
            return PERIOD;
        }
        let now = Instant::now();
        let next = self.jobs.iter().map(|job| job.due.saturating_duration_since(now)).min();
        next.unwrap_or(PERIOD).min(PERIOD)
    }

    /// Whether the last successful check has found the extension.
    fn has_extension(&mut self) -> bool {
        if self.extension_checked_at.is_some_and(|at| at.elapsed() < EXTENSION_CHECK_PERIOD) {
            return true;
        }
        self.extension_checked_at = Some(Instant::now());
        match self.memory.guarded(|| worker::in_transaction(|| database::has_extension(EXTENSION))) {
            Ok(found) => found,
            Err(failure) => {
                process::record(self.registry, self.index, "checking whether the extension is installed", failure);
                true
            }
        }
    }

    fn run_job(&mut self, job: usize) {
        let spec = self.jobs[job].spec;
        self.jobs[job].started = Some(Instant::now());
        self.slot.begin_job(job, spec.stall_limit);
        worker::report_activity(CString::new(spec.name).ok().as_deref());
        let result = self.memory.guarded(|| (spec.run)(&self.context));
        let outcome = match result {
            Ok(Ok(report)) => Ok(report),
            Ok(Err(error)) => {
                // The job has returned in the middle of its transaction, if it has one open.
                worker::abort_transaction();
                Err(Failure::new(error.sqlstate, error.message))
            }
            Err(failure) => Err(failure),
        };
        self.slot.end_job(outcome.is_err());
        worker::report_activity(None);
        let scheduled = &mut self.jobs[job];
        match outcome {
            Ok(report) => {
                self.slot.add_work(report.work_done);
                scheduled.failures_in_row = 0;
                scheduled.has_more = report.more;
                if report.more || report.work_done > 0 {
                    self.last_work = Instant::now();
                }
                let pause = if report.more { Duration::ZERO } else { (spec.interval)() };
                scheduled.due = Instant::now() + pause;
            }
            Err(failure) => {
                scheduled.failures_in_row += 1;
                scheduled.has_more = false;
                scheduled.due = Instant::now() + pause_after(scheduled.failures_in_row, (spec.interval)());
                // The reason may be that the extension has gone.
                self.extension_checked_at = None;
                process::record(self.registry, self.index, spec.name, failure);
            }
        }
    }
}

/// The retry delay after consecutive failures.
fn pause_after(failures_in_row: u32, interval: Duration) -> Duration {
    let doubled = PERIOD.saturating_mul(1 << failures_in_row.min(6));
    doubled.min(LONGEST_PAUSE).max(interval)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_slow_a_job_down() {
        let interval = Duration::from_millis(100);
        assert_eq!(pause_after(1, interval), Duration::from_secs(2));
        assert_eq!(pause_after(3, interval), Duration::from_secs(8));
        assert_eq!(pause_after(1000, interval), LONGEST_PAUSE);
        assert_eq!(pause_after(1, Duration::from_secs(3600)), Duration::from_secs(3600));
    }
}
