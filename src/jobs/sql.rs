//! Functions that add, change and remove jobs.

use super::as_catalog_owner;
use super::copies::{self, Copies};
use super::remote::{self, JOBS, Location};
use crate::cluster::session::hosted::forward;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::NotNull;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, top_level};
use crate::pg::types::jsonb::JsonbArgument;
use crate::pg::{pg_sys, spi};
use crate::workers;
use pgrx::datum::{Interval, TimestampWithTimeZone};
use pgrx::prelude::*;
use std::ffi::CString;

/// The prefix of policy procedures. They run only Orochi's code, as a table's owner, who needs no LOGIN attribute.
const POLICY: &str = "orochi.policy_";

/// The qualified and quoted name of a job's function. It is resolved with the session's `search_path`, so the query qualifies all names.
fn function(name: &str) -> String {
    let query = "SELECT pg_catalog.format('%I.%I', n.nspname, p.proname)
        FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) p.pronamespace
        WHERE p.oid OPERATOR(pg_catalog.=) pg_catalog.to_regprocedure($1 OPERATOR(pg_catalog.||) '(pg_catalog.int4, pg_catalog.jsonb)')::pg_catalog.oid";
    spi::one(query, &[name.into()]).unwrap_or_else(|| {
        OrochiError::NoSuchObject {
            what: format!("function or procedure {name}(int, jsonb) does not exist"),
            hint: "The function or procedure must accept the job ID and the job's config.",
        }
        .raise()
    })
}

/// Checks that a job exists and that the current user has its owner's privileges. Returns the owner.
fn require_owner(job: i32) -> Oid {
    let query = "SELECT owner::oid FROM orochi.jobs WHERE job_id = $1 UNION ALL SELECT NULL LIMIT 1";
    let owner = as_catalog_owner(|| spi::execute_one::<Oid>(query, &[job.into()]));
    let Some(owner) = owner else {
        OrochiError::NoSuchObject {
            what: format!("job {job} does not exist"),
            hint: "See orochi.jobs for the existing jobs.",
        }
        .raise()
    };
    if !server::has_privileges_of(owner) {
        OrochiError::Forbidden { what: format!("must be owner of job {job}") }.raise();
    }
    owner
}

/// Schedules a function or procedure with the arguments `(job_id int, config jsonb)` to run as the current user. Returns the job ID.
#[pg_extern(volatile, parallel_unsafe)]
fn add_job(
    proc: NotNull<&str>,
    schedule_interval: NotNull<Interval>,
    config: default!(Option<JsonbArgument>, "NULL"),
    initial_start: default!(Option<TimestampWithTimeZone>, "NULL"),
    scheduled: default!(NotNull<bool>, true),
    timezone: default!(Option<&str>, "NULL"),
    fixed_schedule: default!(NotNull<bool>, true),
) -> i32 {
    let (NotNull(proc), NotNull(schedule_interval), NotNull(scheduled)) = (proc, schedule_interval, scheduled);
    server::forbid_if_read_only(c"orochi.add_job()");
    let (user, function) = (server::current_user(), function(proc));
    if !function.starts_with(POLICY) && !server::can_log_in(user) {
        OrochiError::Forbidden { what: "the owner of a job must be permitted to log in".into() }.raise();
    }
    let statement = "WITH added AS (INSERT INTO orochi_internal.job
                (job_id, proc, owner, schedule_interval, config, initial_start, scheduled, timezone, fixed_schedule, next_start)
            SELECT $9, $1, $2::regrole, $3, $4, COALESCE($5, now()), $6, COALESCE($7, current_setting('TimeZone')), $8, COALESCE($5, now())
            RETURNING job_id)
        SELECT job_id FROM added UNION ALL SELECT NULL LIMIT 1";
    let arguments = [
        function.into(),
        user.into(),
        schedule_interval.into(),
        config.into(),
        initial_start.into(),
        scheduled.into(),
        timezone.into(),
        fixed_schedule.0.into(),
        JOBS.allocate().into(),
    ];
    let Some(job) = as_catalog_owner(|| spi::execute_one::<i32>(statement, &arguments)) else {
        let hint = "See the preceding warning for the cause.".into();
        OrochiError::InvalidOption { what: "invalid policy configuration".into(), hint }.raise()
    };
    check(job);
    copies::share_id(job);
    workers::ask_at_commit();
    job
}

/// Raises an error if a job's schedule or time zone is invalid.
pub fn check(job: i32) {
    let query = "SELECT CASE WHEN NOT isfinite(initial_start) THEN 'initial_start'
            WHEN schedule_interval <= '0' OR orochi_internal.next_start(j, now()) IS NULL THEN 'schedule_interval'
            WHEN max_runtime < '0' THEN 'max_runtime' WHEN max_retries < -1 THEN 'max_retries' WHEN retry_period <= '0' THEN 'retry_period' END
        FROM orochi_internal.job j WHERE job_id = $1";
    if let Some(argument) = as_catalog_owner(|| spi::execute_one::<String>(query, &[job.into()])) {
        let hint = "Intervals must be positive and cannot mix months with smaller units.".into();
        OrochiError::InvalidOption { what: format!("invalid {argument}"), hint }.raise();
    }
}

/// Changes a job. NULL arguments leave their settings unchanged.
#[pg_extern(volatile, parallel_unsafe)]
#[allow(clippy::too_many_arguments, reason = "each can be named in SQL")]
fn alter_job(
    job_id: NotNull<i32>,
    schedule_interval: default!(Option<Interval>, "NULL"),
    max_runtime: default!(Option<Interval>, "NULL"),
    max_retries: default!(Option<i32>, "NULL"),
    retry_period: default!(Option<Interval>, "NULL"),
    scheduled: default!(Option<bool>, "NULL"),
    config: default!(Option<JsonbArgument>, "NULL"),
    next_start: default!(Option<TimestampWithTimeZone>, "NULL"),
    timezone: default!(Option<&str>, "NULL"),
    fixed_schedule: default!(Option<bool>, "NULL"),
) {
    server::forbid_if_read_only(c"orochi.alter_job()");
    let (job_id, host) = match remote::locate(job_id.0) {
        Location::Here(job) => (job, None),
        Location::Remote(node) => (job_id.0, Some(node)),
    };
    let statement = "UPDATE orochi_internal.job SET schedule_interval = COALESCE($2, schedule_interval), max_runtime = COALESCE($3, max_runtime),
        max_retries = COALESCE($4, max_retries), retry_period = COALESCE($5, retry_period), scheduled = COALESCE($6, scheduled), config = COALESCE($7, config),
        next_start = COALESCE($8, next_start), timezone = COALESCE($9, timezone), fixed_schedule = COALESCE($10, fixed_schedule) WHERE job_id = $1";
    let arguments = [
        job_id.into(),
        schedule_interval.into(),
        max_runtime.into(),
        max_retries.into(),
        retry_period.into(),
        scheduled.into(),
        config.into(),
        next_start.into(),
        timezone.into(),
        fixed_schedule.into(),
    ];
    if let Some(node) = host {
        return forward::call(node, "alter_job", &arguments);
    }
    require_owner(job_id);
    let copies = Copies::to_change(job_id);
    as_catalog_owner(|| spi::run_with(statement, &arguments));
    check(job_id);
    copies.inspect(|copies| copies.alter(&arguments));
    workers::ask_at_commit();
}

/// Deletes a job and its history. A run in progress continues.
#[pg_extern(volatile, parallel_unsafe)]
fn delete_job(job_id: i32) {
    server::forbid_if_read_only(c"orochi.delete_job()");
    let job_id = match remote::locate(job_id) {
        Location::Here(job) => job,
        Location::Remote(node) => return forward::call(node, "delete_job", &[job_id.into()]),
    };
    require_owner(job_id);
    Copies::to_change(job_id).inspect(Copies::delete);
    as_catalog_owner(|| spi::run_with("DELETE FROM orochi_internal.job WHERE job_id = $1", &[job_id.into()]));
}

/// Runs a job in this session with its owner's privileges. Another role's job cannot change the session or commit.
#[pg_extern(sql = r#"
CREATE PROCEDURE orochi.run_job(job_id int)
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON PROCEDURE orochi.run_job(int) IS 'runs a job now, in this session';
"#)]
fn run_job(job_id: NotNull<i32>, info: pg_sys::FunctionCallInfo) {
    let NotNull(job_id) = job_id;
    server::forbid_in_recovery(c"orochi.run_job()");
    let query = "SELECT orochi_internal.job_statement(j) FROM orochi_internal.job j WHERE job_id = $1";
    let read = |job: i32| as_catalog_owner(|| spi::execute_one::<String>(query, &[job.into()]));
    let (owner, statement) = match remote::locate(job_id) {
        Location::Here(job) => (require_owner(job), read(job).unwrap_or_default()),
        Location::Remote(node) => remote::statement(node, job_id),
    };
    if owner == server::current_user() || statement.starts_with(&format!("CALL {POLICY}")) {
        let statement = CString::new(statement).unwrap_or_default();
        // SAFETY: `info` is the frame of this call, and `run_job` is declared as a procedure.
        unsafe { top_level::execute_within(info, &statement) };
    } else {
        server::as_owner(owner, || spi::run(&statement));
    }
}

extension_sql_file!(
    "schema.sql",
    name = "jobs",
    requires = ["time_bucket", add_job, alter_job, delete_job, run_job, host_node, remote_job_rows]
);
extension_sql_file!("policies.sql", name = "policies", requires = ["jobs", "hypertables", "compress_chunk"]);
