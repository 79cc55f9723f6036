//! What jobs have to report to `orochi.health()`.

use crate::monitor::health::{HealthRow, Status, query, report};
use crate::pg::OidExt;
use crate::pg::catalog::{BuiltinType, Function, lookup};

/// `orochi.job_runs` shows the message only to the job's owner.
const FAILED: &str = "SELECT format('job %s (%s)', job_id, proc),
        concat('The last run failed. Consecutive failures: ', greatest(failures, 1), '.',
            (SELECT ' Error: ' || r.message FROM orochi.job_runs r WHERE r.job_id = j.job_id AND r.status <> 'running' ORDER BY r.started_at DESC LIMIT 1)),
        format('Fix the error in orochi.job_runs, then retry. Run: SELECT orochi.alter_job(%s, scheduled => true, next_start => now());', job_id)
    FROM orochi.jobs j WHERE failures > 0 OR last_run_status = 'failed' ORDER BY job_id";

/// Jobs that cannot run since their owner cannot connect. Policies can.
const WITHOUT_OWNER: &str = "SELECT r.oid IS NULL, format('job %s (%s)', j.job_id, j.proc)
    FROM orochi.jobs j LEFT JOIN pg_catalog.pg_roles r ON r.oid = j.owner
    WHERE j.scheduled AND r.rolcanlogin IS NOT TRUE AND NOT starts_with(j.proc, 'orochi.policy_') ORDER BY j.job_id";

/// Jobs that should have begun a minute ago, while others run.
const WAITING: &str = "SELECT count(*), (SELECT format('job %s (%s)', r.job_id, r.proc) FROM orochi.job_runs r WHERE r.status = 'running' ORDER BY r.started_at LIMIT 1)
    FROM orochi.jobs j WHERE j.next_start < now() - interval '1 minute' AND j.last_run_status IS DISTINCT FROM 'running' HAVING count(*) > 0";

/// Overdue jobs that a restore holds back.
const HELD_BACK: &str = "SELECT format('job %s (%s)', job_id, proc), format('The job waits for the end of a restore in process %s.', pid),
        'If the restore has finished, close its session.'
    FROM orochi.jobs, orochi_internal.restoring_session(owner) pid WHERE next_start < now() AND pid IS NOT NULL ORDER BY job_id";

/// Heap chunks that two runs of a compression policy should have compressed.
const OVERDUE: &str = "WITH policy AS MATERIALIZED (
        SELECT to_regclass(config ->> 'hypertable') AS hypertable, (config ->> 'compress_after')::interval + 2 * schedule_interval AS age FROM orochi.jobs
        WHERE proc = 'orochi.policy_compression' AND jsonb_typeof(config -> 'compress_after') = 'string')
    SELECT count(*), h.relname::text FROM policy p JOIN pg_catalog.pg_class h ON h.oid = p.hypertable
    CROSS JOIN LATERAL orochi.show_local_chunks(p.hypertable, older_than => p.age) s
    JOIN pg_catalog.pg_class c ON c.oid = s JOIN pg_catalog.pg_am a ON a.oid = c.relam
    WHERE a.amname = 'heap' GROUP BY h.oid, h.relname ORDER BY h.relname";

/// Adds a row for each job whose last run has failed or that cannot run, and for each hypertable whose compression is late. Registered in `_PG_init`.
pub fn check(rows: &mut Vec<HealthRow>) {
    rows.extend(report("job", Status::Warn, FAILED));
    // The function is missing before ALTER EXTENSION UPDATE.
    if Function::find(c"orochi_internal", c"restoring_session", &[BuiltinType::Oid.oid()]).is_valid() {
        rows.extend(super::as_catalog_owner(|| report("job", Status::Warn, HELD_BACK)));
    }
    for (is_gone, job) in query::<bool>(WITHOUT_OWNER) {
        let (detail, hint) = match is_gone {
            true => (
                "The job's owner has been dropped.",
                "Delete it with orochi.delete_job(), and add it again as another role.",
            ),
            false => (
                "The job's owner is not permitted to log in.",
                "Use ALTER ROLE ... LOGIN, or give the job to another role with REASSIGN OWNED.",
            ),
        };
        rows.push(HealthRow::new("job", Status::Warn, detail).object(job).hint(hint));
    }
    for (count, longest) in query::<i64>(WAITING) {
        let detail = format!("{count} overdue jobs are waiting for a job slot. This job has been running the longest.");
        let hint = "Raise orochi.max_running_jobs, or limit the job with orochi.alter_job(max_runtime => ...).";
        rows.push(HealthRow::new("job", Status::Warn, detail).object(longest).hint(hint));
    }
    if lookup::functions_named(c"show_local_chunks").is_empty() {
        return;
    }
    for (count, hypertable) in query::<i64>(OVERDUE) {
        let detail = format!("{count} chunks are overdue for compression.");
        let hint = "Check the policy's schedule in orochi.jobs, and its results in orochi.job_runs.";
        rows.push(HealthRow::new("compression", Status::Warn, detail).object(hypertable).hint(hint));
    }
}
