//! Moves a job to another node, in one transaction.

use super::as_keeper;
use super::sql::require_owner;
use crate::cluster::connection::node_query;
use crate::cluster::map;
use crate::pg::error::{OrRaise, OrochiError, done};
use crate::pg::executor::select;
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use pgrx::prelude::*;
use std::time::{Duration, Instant};

const RUN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Nothing for a policy.
const DUMP: &str = "SELECT (to_jsonb(j) || jsonb_build_object('owner', pg_get_userbyid(owner), 'live', true))::text
    FROM orochi_internal.job j WHERE job_id = $1 AND hypertable IS NULL FOR UPDATE";
const IS_RUNNING: &str =
    "SELECT EXISTS (SELECT FROM orochi_internal.job_run WHERE job_id = $1 AND status IN ('starting', 'running'))";
/// Creates the job `$1`, with its own ID if that is free. Nothing if its procedure is missing.
const RESTORE: &str = "SELECT id::text, orochi_internal.restore_job((dumped || jsonb_build_object('job_id', id))::text)
    FROM CAST($1 AS jsonb) dumped, LATERAL (SELECT CASE WHEN bool_or(job_id = (dumped -> 'job_id')::int) THEN max(job_id) + 1 ELSE (dumped -> 'job_id')::int END
        FROM orochi_internal.job) free (id)
    WHERE to_regprocedure(dumped ->> 'proc' || '(int, jsonb)') IS NOT NULL";

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.move_job(job_id int, node int) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.move_job(int, int) IS 'moves a job to another node, and returns its ID there';
"#)]
fn move_job(job: NotNull<i32>, node: NotNull<i32>) -> i32 {
    let (NotNull(job), NotNull(node)) = (job, node);
    server::forbid_if_read_only(c"orochi.move_job()");
    require_owner(job);
    let (map, node) = map::with_other_node(node).or_raise();
    server::begin_writing();
    as_keeper(|| {
        let restored = node_query::run(&map, node, RESTORE, &[&lock_between_runs(job)]).or_raise();
        let Some(id) = restored.first().and_then(|id| id.parse().ok()) else {
            OrochiError::NoSuchObject {
                what: format!("the function or procedure of job {job} does not exist on node {node}"),
                hint: "Create it there first.",
            }
            .raise()
        };
        done(Spi::run_with_args("DELETE FROM orochi_internal.job WHERE job_id = $1", &[job.into()]));
        id
    })
}

/// Returns the job as JSON. The lock is released between attempts, because a run needs it to end.
fn lock_between_runs(job: i32) -> String {
    let lock = || {
        server::begin_writing();
        let Some(dumped) = done(select::one::<String>(DUMP, &[job.into()])) else {
            let what = format!("cannot move job {job}, because it is a policy");
            OrochiError::Unsupported { what, hint: Some("A policy runs on every node that has its hypertable.") }
                .raise()
        };
        if done(select::one(IS_RUNNING, &[job.into()])) == Some(true) {
            OrochiError::NotDone {
                what: format!("cannot move job {job} while it is running"),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                detail: format!("The run did not end within {} seconds.", RUN_TIMEOUT.as_secs()),
                hint: Some("Retry when orochi.job_runs shows that it has ended."),
            }
            .raise();
        }
        dumped
    };
    let deadline = Instant::now() + RUN_TIMEOUT;
    while Instant::now() < deadline {
        match subtransaction::catch(PgSqlErrorCode::ERRCODE_OBJECT_IN_USE, lock) {
            Some(dumped) => return dumped,
            None => server::process::wait(POLL_INTERVAL),
        }
    }
    lock()
}
