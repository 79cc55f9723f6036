//! The job worker: connects as the job's owner, runs the job and records the result.

use super::{as_catalog_owner, copies, remote};
use crate::cluster::metadata::removal;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::{self, top_level, worker};
use crate::pg::spi;
use crate::workers::JOB_KIND;
use pgrx::bgworkers::BackgroundWorker;
use pgrx::prelude::*;
use std::ffi::CString;

/// Starts the worker for a run, which connects as the owner, or as a superuser if that is 0. False if `max_worker_processes` is exhausted.
pub fn start(run: i64, owner: Oid) -> bool {
    let database = u64::from(server::database::current().to_u32());
    let argument = database << 32 | u64::from(owner.to_u32());
    let spec = worker::WorkerSpec { kind: JOB_KIND, function: "orochi_job_main", argument };
    spec.start_now_with(&run.to_string())
}

/// Entry function of the process.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_job_main(argument: Datum) {
    let packed = argument.value() as u64;
    let (database, owner) = (Oid::from((packed >> 32) as u32), Oid::from(packed as u32));
    let Ok(run) = BackgroundWorker::get_extra().parse::<i64>() else { return };
    worker::begin_as(database, owner);
    let statement = worker::attempt(|| server::transaction(|| as_catalog_owner(|| begin_run(run))));
    let outcome = statement.and_then(|statement| {
        // The job was deleted concurrently.
        let Some(statement) = statement.and_then(|text| CString::new(text).ok()) else {
            return Ok(());
        };
        // Retention and refreshes need the latest rows, whatever the owner's default is.
        if statement.to_bytes().starts_with(b"CALL orochi.policy_") {
            worker::set(&[(c"default_transaction_isolation", c"read committed")]);
            // A policy is retried, unlike a client's CREATE INDEX CONCURRENTLY that waits for its snapshot.
            worker::yield_in_deadlocks();
        }
        worker::report_activity(Some(&statement));
        worker::attempt(|| top_level::execute(&statement))
    });
    worker::report_activity(None);
    let failure = outcome.as_ref().err().map(|failure| {
        let sqlstate = failure.code().to_owned();
        (sqlstate, failure.message.as_str(), failure.detail.as_deref())
    });
    let failure = failure.as_ref().map(|(sqlstate, message, detail)| (sqlstate.as_str(), *message, *detail));
    // If this fails, too, the scheduler finds a run without a process.
    let _ = worker::attempt(|| server::transaction(|| as_catalog_owner(|| end_run(run, failure))));
}

fn begin_run(run: i64) -> Option<String> {
    let policy_table = "SELECT j.hypertable::oid FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id) WHERE r.run_id = $1";
    if removal::is_removed()
        && let Some(table) = spi::one(policy_table, &[run.into()])
    {
        removal::check_table(table).or_raise();
    }
    if let Some(job) = spi::one("SELECT job_id FROM orochi_internal.job_run WHERE run_id = $1", &[run.into()]) {
        remote::RUNNING_JOB.set(Some(job));
        copies::require_agreement(job).or_raise();
    }
    spi::execute_one("SELECT orochi_internal.begin_run($1)", &[run.into()])
}

/// Records the end of a run, with the SQLSTATE, message and detail of any error.
pub fn end_run(run: i64, failure: Option<(&str, &str, Option<&str>)>) {
    let (sqlstate, message) = (failure.map(|failure| failure.0), failure.map(|failure| failure.1));
    let detail = failure.and_then(|failure| failure.2);
    let arguments = [run.into(), sqlstate.into(), message.into(), detail.into()];
    spi::run_with("SELECT orochi_internal.end_run($1, $2, $3, $4)", &arguments)
}
