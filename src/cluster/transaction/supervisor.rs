//! Reacts at once to failovers and orphaned transactions.
//!
//! The maintenance worker may be busy with another job for minutes, and prepared transactions hold locks. So recovery gets a short-lived worker of its own.

use super::{commit_order, recovery};
use crate::cluster::metadata::map;
use crate::cluster::participant::registry;
use crate::cluster::planner::statistics;
use crate::cluster::session;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::shmem::Area;
use crate::pg::server::worker::{self, WorkMemory, WorkerSpec};
use crate::pg::server::{self, database, process};
use crate::workers;
use pgrx::pg_guard;
use std::ffi::CString;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::Duration;

/// How long the worker keeps trying after a new orphan or epoch. Then it leaves the rest to the maintenance worker.
const ACTIVE_TIME: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Between attempts to start the worker.
const START_INTERVAL: Duration = Duration::from_millis(250);

/// Times are those of the workers' clock.
#[derive(Default)]
pub struct Supervision {
    /// The number of orphans plus all epochs, when last seen.
    events: AtomicU64,
    active_until: AtomicI64,
    next_start: AtomicI64,
    is_running: AtomicBool,
}

pub static AREA: Area<Supervision> = Area::new(c"orochi recovery");

/// For background workers, between transactions. Needs no database, and never waits for another server.
pub fn supervise() {
    let (Some(shared), Ok(Some(map))) = (AREA.get(), map::of_server()) else { return };
    registry::terminate_superseded();
    session::supervise(&map);
    statistics::worker::supervise(&map);
    if server::in_recovery() {
        return;
    }
    commit_order::orphan(commit_order::is_overdue);
    if commit_order::is_started() && !commit_order::has_orphans() {
        return;
    }
    let name = CString::new(map.database.as_str()).unwrap_or_default();
    let (database, pending) = worker::in_transaction(|| {
        let database = database::find(&name).unwrap_or_default();
        // Statements report a failure.
        let _ = commit_order::start(map.version, database);
        (database, commit_order::orphans())
    });
    let (now, events) =
        (workers::now(), commit_order::orphan_count() + map.nodes.iter().map(|node| node.epoch).sum::<u64>());
    if shared.events.swap(events, SeqCst) != events {
        shared.active_until.store(now + ACTIVE_TIME.as_micros() as i64, SeqCst);
    }
    let is_due = (shared.next_start.load(SeqCst)..shared.active_until.load(SeqCst)).contains(&now);
    if is_due && !pending.is_empty() && !is_running() {
        shared.next_start.store(now + START_INTERVAL.as_micros() as i64, SeqCst);
        WorkerSpec { kind: "orochi recovery", function: "orochi_recovery_main", argument: database.to_u32().into() }
            .start_now();
    }
}

pub fn is_running() -> bool {
    AREA.get().is_some_and(|shared| shared.is_running.load(SeqCst))
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_recovery_main(argument: Datum) {
    let Some(shared) = AREA.get().filter(|shared| !shared.is_running.swap(true, SeqCst)) else { return };
    process::at_exit_once(|| AREA.get().into_iter().for_each(|shared| shared.is_running.store(false, SeqCst)));
    let database = Oid::from(argument.value() as u32);
    worker::begin(Some(database));
    let memory = WorkMemory::new();
    while workers::now() < shared.active_until.load(SeqCst) {
        // Unreachable nodes are expected here. The maintenance worker reports what persists.
        let is_done = memory.guarded(|| {
            recovery::resolve_all(|ask| worker::attempt(|| server::transaction(ask)).ok());
            worker::in_transaction(|| commit_order::orphans().is_empty())
        });
        if matches!(is_done, Ok(true)) {
            return;
        }
        process::wait_or_exit(RETRY_INTERVAL, 0);
    }
}
