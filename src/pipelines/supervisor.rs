//! The look of the maintenance worker at pipelines: it starts the processes of those that have to run and have none.

use super::{as_superuser, owners, process};
use crate::pg::{server, spi};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use pgrx::prelude::*;
use serde_json::json;
use std::time::Duration;

/// How often the maintenance worker looks.
const PERIOD: Duration = Duration::from_secs(1);
/// How soon a resting database is looked at again: a process may have ended meanwhile.
const NEXT_LOOK: Duration = Duration::from_secs(5);
/// A look takes milliseconds, but may wait for who changes a pipeline.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// Makes it a job of every maintenance worker.
pub fn register() {
    jobs::register(JobSpec { name: "pipelines", interval: || PERIOD, stall_limit: STALL_LIMIT, run });
    needs::register(need);
}

fn run(_context: &JobContext) -> Result<JobReport, JobError> {
    // A database that has an earlier version of the extension has no pipelines.
    let is_there =
        || spi::one::<bool>("SELECT pg_catalog.to_regproc('orochi_internal.pipeline_to_start') IS NOT NULL", &[]);
    if server::transaction(is_there) != Some(true) {
        return Ok(JobReport::default());
    }
    let mut started = 0;
    let next = || {
        let orphans = "SELECT pipeline_id FROM orochi_internal.pipeline WHERE pg_table_is_visible(target) IS NULL";
        if spi::one::<i64>(spi::prepared(orphans, &[]), &[]).is_some() {
            let delete =
                format!("DELETE FROM orochi_internal.pipeline WHERE pipeline_id IN ({orphans} FOR UPDATE SKIP LOCKED)");
            owners::cascade("drop_pipeline", &delete, &[], json!({"cause": "target dropped"}));
        }
        let query = spi::prepared("SELECT pipeline, role FROM orochi_internal.pipeline_to_start()", &[]);
        spi::first(query, &[], |row| row.get(1).zip(row.get(2)))
    };
    while let Some((pipeline, owner)) = server::transaction(next) {
        if !process::start(pipeline, owner) {
            let statement = "UPDATE orochi_internal.pipeline SET trouble = 'could not start a background worker: all max_worker_processes slots are in use',
                trouble_at = COALESCE(trouble_at, clock_timestamp()), waiting = true WHERE pipeline_id = $1";
            server::transaction(|| spi::run_with(statement, &[pipeline.into()]));
            break;
        }
        started += 1;
    }
    Ok(JobReport { work_done: started, more: false })
}

fn need() -> Option<Duration> {
    let running = "SELECT EXISTS (SELECT FROM orochi_internal.pipeline WHERE state = 'running' AND missing = '{}')";
    (spi::one::<bool>(running, &[]) == Some(true)).then_some(NEXT_LOOK)
}

/// Whether a process is that of a pipeline in this database, which has begun with it at a time. Everybody may ask, though not everybody sees what others do.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.pipeline_lives(pid int, since timestamptz) RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn pipeline_lives(pid: Option<i32>, since: Option<TimestampWithTimeZone>) -> bool {
    let (Some(pid), Some(since)) = (pid, since) else { return false };
    let query = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND backend_type = $2 AND datname = current_database() AND backend_start <= $3)";
    as_superuser(|| spi::one::<bool>(query, &[pid.into(), process::KIND.into(), since.into()])) == Some(true)
}
