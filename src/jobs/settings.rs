//! Settings of the job scheduler, with the reasons for their defaults.

use crate::pg::server::guc::{int, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// A month of runs tells what is usual for a job.
static JOB_HISTORY_DAYS: GucSetting<i32> = GucSetting::<i32>::new(30);
/// Half of the worker processes that a server has by default.
static MAX_RUNNING_JOBS: GucSetting<i32> = GucSetting::<i32>::new(4);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    int(
        text(
            c"orochi.job_history_days",
            c"Days after which a job's runs are forgotten.",
            c"Older ones are deleted from orochi.job_runs when the job has run again.",
        ),
        &JOB_HISTORY_DAYS,
        1..=36_500,
        GucContext::Sighup,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.max_running_jobs",
            c"Jobs that run at the same time in a database.",
            c"Each needs one of max_worker_processes. The last free place is kept for an owner who has no job running.",
        ),
        &MAX_RUNNING_JOBS,
        1..=1_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
}
