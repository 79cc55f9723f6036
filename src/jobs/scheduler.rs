//! Finds the jobs that are due, and starts their processes.

use super::process;
use crate::pg::{server, spi};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use std::cell::Cell;
use std::time::Duration;

/// The polling interval of the maintenance worker.
const PERIOD: Duration = Duration::from_secs(1);
/// A poll takes milliseconds, but may wait for a transaction that changes a job.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// Runs that a previous primary, or this server before a crash, was about to start. They would otherwise block their jobs for a minute.
const END_REPLAYED_RUNS: &str = "SELECT orochi_internal.end_run(run_id, '57P01', 'job worker exited before the job finished', NULL)
    FROM orochi_internal.job_run WHERE status = 'starting' AND started_at <= pg_catalog.pg_last_xact_replay_timestamp()";

thread_local! {
    static IS_FIRST_RUN: Cell<bool> = const { Cell::new(true) };
}

/// Registers the scheduler with every maintenance worker.
pub fn register() {
    jobs::register(JobSpec { name: "scheduler", interval: || PERIOD, stall_limit: STALL_LIMIT, run });
}

fn run(_context: &JobContext) -> Result<JobReport, JobError> {
    if IS_FIRST_RUN.take() {
        server::transaction(|| spi::rows(END_REPLAYED_RUNS, &[], |_| Some(())));
    }
    let mut started = 0;
    let next = || {
        let query = spi::prepared("SELECT run, owner FROM orochi_internal.schedule()", &[]);
        spi::first(query, &[], |row| row.get(1).zip(row.get(2)))
    };
    while let Some((run, owner)) = server::transaction(next) {
        if !process::start(run, owner) {
            server::transaction(|| {
                let message = "could not start a background worker: all max_worker_processes slots are in use";
                super::process::end_run(run, Some(("53400", message, None)))
            });
            break;
        }
        started += 1;
    }
    Ok(JobReport { work_done: started, more: false })
}
