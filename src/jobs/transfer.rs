//! Moves a job to another node, in one transaction.

use super::remote::JOBS;
use crate::cluster::session::hosted::transfer::{Child, Transfer};
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::NotNull;
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use pgrx::prelude::*;
use std::time::{Duration, Instant};

const RUN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Nothing for a policy.
const DUMP: &str = "SELECT (to_jsonb(j) || jsonb_build_object('owner', pg_get_userbyid(owner), 'live', true))::text
    FROM orochi_internal.job j WHERE job_id = $1::int AND hypertable IS NULL";
const IS_RUNNING: &str =
    "SELECT EXISTS (SELECT FROM orochi_internal.job_run WHERE job_id = $1 AND status IN ('starting', 'running'))";
/// Nothing if the job's procedure is missing.
const RESTORE: &str =
    "SELECT orochi_internal.restore_job((dumped || jsonb_build_object('job_id', $1::int))::text)::text
    FROM CAST($2 AS jsonb) dumped WHERE to_regprocedure(dumped ->> 'proc' || '(int, jsonb)') IS NOT NULL";
const HISTORY: Child = Child { table: "job_run", key: "run_id", is_identity: true };

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.move_job(job_id int, node int) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.move_job(int, int) IS 'moves a job to another node, and returns its ID there';
"#)]
fn move_job(job: NotNull<i32>, node: NotNull<i32>) -> i32 {
    let (NotNull(job), NotNull(node)) = (job, node);
    server::forbid_if_read_only(c"orochi.move_job()");
    let transfer = Transfer::begin(&JOBS, job.into(), node);
    transfer.execute("SELECT orochi_internal.lock_idle_job($1::int)::text", &[HISTORY], || {
        let Some(dumped) = transfer.on_source(DUMP) else {
            let what = format!("cannot move job {job}, because it is a policy");
            OrochiError::Unsupported { what, hint: Some("A policy runs on every node that has its hypertable.") }
                .raise()
        };
        if transfer.on_destination(RESTORE, &dumped).is_none() {
            OrochiError::NoSuchObject {
                what: format!("the function or procedure of job {job} does not exist on node {node}"),
                hint: "Create it there first.",
            }
            .raise()
        }
    });
    transfer.new_id as i32
}

/// Locks a job between two runs. The lock is released between attempts, because a run needs it to end.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.lock_idle_job(job_id int) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
REVOKE EXECUTE ON FUNCTION orochi_internal.lock_idle_job(int) FROM PUBLIC;
"#)]
fn lock_idle_job(job: i32) {
    server::forbid_if_read_only(c"orochi_internal.lock_idle_job()");
    let lock = || {
        spi::run_with("SELECT FROM orochi_internal.job WHERE job_id = $1 FOR UPDATE", &[job.into()]);
        if spi::one(IS_RUNNING, &[job.into()]) == Some(true) {
            OrochiError::OperationFailed {
                what: format!("cannot move job {job} while it is running"),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                detail: format!("The run did not end within {} seconds.", RUN_TIMEOUT.as_secs()),
                hint: Some("Retry when orochi.job_runs shows that it has ended."),
            }
            .raise();
        }
    };
    let deadline = Instant::now() + RUN_TIMEOUT;
    while Instant::now() < deadline {
        match subtransaction::catch(PgSqlErrorCode::ERRCODE_OBJECT_IN_USE, lock) {
            Some(()) => return,
            None => server::process::wait(POLL_INTERVAL),
        }
    }
    lock()
}
