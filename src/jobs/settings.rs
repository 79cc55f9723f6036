//! Settings of the job scheduler, with the reasons for their defaults.

use crate::pg::server::guc::{int, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// A month of history shows a job's normal behaviour.
static JOB_HISTORY_DAYS: GucSetting<i32> = GucSetting::<i32>::new(30);
/// Half of the default `max_worker_processes`.
static MAX_RUNNING_JOBS: GucSetting<i32> = GucSetting::<i32>::new(4);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    int(
        text(
            c"orochi.job_history_days",
            c"Retention of the job run history, in days.",
            c"Older rows are deleted from orochi.job_runs after the job's next run.",
        ),
        &JOB_HISTORY_DAYS,
        1..=36_500,
        GucContext::Sighup,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.max_running_jobs",
            c"Maximum number of concurrent jobs per database.",
            c"Each uses one of max_worker_processes. The last slot is reserved for an owner with no running job.",
        ),
        &MAX_RUNNING_JOBS,
        1..=1_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
}
