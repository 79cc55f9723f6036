//! Starts and stops workers. A worker holds a session lock for as long as it lives, and takes it with the mirror's row locked.

use super::catalog::{self, Mirror, State};
use super::source::require_privilege;
use super::{errors, worker};
use crate::cluster::participant;
use crate::pg::LockMode;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, process};
use crate::pg::storage::locks::Lock;
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::{self, needs};
use pgrx::callbacks::{PgXactCallbackEvent, register_xact_callback};
use pgrx::pg_extern;
use std::time::{Duration, Instant};

const LOCK_CLASS: u16 = 77;
const PERIOD: Duration = Duration::from_secs(1);
/// How soon an idle database is checked again.
const IDLE_PERIOD: Duration = Duration::from_secs(5);
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The worker of a paused or failed mirror only looks after the source, and that of a finished one drops the slot.
const NEEDS_WORKER: &str = "(state = 'running' OR owns_slot)";

pub fn register() {
    jobs::register(JobSpec { name: "mirrors", interval: || PERIOD, stall_limit: EXIT_TIMEOUT, run });
    needs::register(|| (catalog::is_installed() && !ids(NEEDS_WORKER).is_empty()).then_some(IDLE_PERIOD));
}

pub fn worker_lock(mirror: i32) -> Lock {
    Lock::advisory(LOCK_CLASS).with_key(Oid::from(mirror as u32))
}

#[pg_extern(sql = false)]
pub fn mirror_has_worker(mirror: i32) -> bool {
    let lock = worker_lock(mirror);
    lock.try_acquire(LockMode::Share).then(|| lock.release(LockMode::Share)).is_none()
}

fn ids(condition: &str) -> Vec<i32> {
    catalog::query(&format!("SELECT to_json(mirror_id) FROM orochi_internal.mirror WHERE {condition}"), &[])
}

fn run(_: &JobContext) -> Result<JobReport, JobError> {
    // A delay that is longer than those below means that the clock was set back.
    let is_due = format!(
        "{NEEDS_WORKER} AND next_start NOT BETWEEN clock_timestamp() AND clock_timestamp() + interval '10 s' AND NOT orochi_internal.mirror_has_worker(mirror_id)"
    );
    let due = server::transaction(|| if catalog::is_installed() { ids(&is_due) } else { Vec::new() });
    for id in &due {
        let reserve = || {
            server::begin_writing();
            let mirror = Mirror::read("mirror_id = $1 FOR NO KEY UPDATE SKIP LOCKED", (*id).into())?;
            mirror.update(
                "next_start = clock_timestamp() + CASE state WHEN 'running' THEN interval '1 s' ELSE '10 s' END",
                &[],
            );
            Some(mirror)
        };
        let Some(mirror) = server::transaction(reserve) else { continue };
        let start = || {
            server::transaction(|| require_privilege(mirror.owner));
            if !worker::start(mirror.mirror_id, mirror.owner) {
                let detail = "All background worker slots are in use.";
                errors::not_ready("could not start the mirror's worker", detail, "Raise max_worker_processes.").raise();
            }
        };
        if let Some(error) = errors::attempt(start).err().filter(|_| mirror.state != State::Failed) {
            worker::report(&mirror, &error);
        }
    }
    Ok(JobReport { work_done: due.len() as u64, more: false })
}

/// Terminates the worker of a locked mirror, which rolls back its batch. The next one starts when this transaction ends.
pub fn restart(mirror: &Mirror) {
    let (id, owner, started) = (mirror.mirror_id, mirror.owner, Instant::now());
    let is_worker =
        |pid: &i32| mirror_has_worker(id) && process::background_worker_kind(*pid).as_deref() == Some(worker::KIND);
    mirror.pid.filter(is_worker).map(process::terminate);
    while mirror_has_worker(id) {
        if started.elapsed() > EXIT_TIMEOUT {
            let detail = format!("It did not exit within {} seconds.", EXIT_TIMEOUT.as_secs());
            errors::not_ready(
                format!("could not stop the worker of mirror \"{}\"", mirror.name),
                detail,
                "Check pg_stat_activity.",
            )
            .raise();
        }
        process::wait(POLL_INTERVAL);
    }
    mirror.update("pid = NULL, next_start = '-infinity', error = CASE state WHEN 'failed' THEN error END", &[]);
    // A prepared transaction runs no commit callbacks.
    if participant::is_active() {
        workers::ask();
    } else {
        workers::ask_at_commit();
        register_xact_callback(PgXactCallbackEvent::Commit, move || _ = worker::start(id, owner));
    }
}
