//! The detached worker runs the part of a maintenance job that waits for an external service.
//!
//! The maintenance worker only queues a request. The launcher starts one process for each, one at a time on the whole server, so a
//! service that hangs costs at most one of `max_worker_processes`. Work and errors are reported as the maintenance worker's.

use super::jobs::{self, JobContext, JobReport};
use super::registry::{self, DETACHED, LOCK, Registry, SLOTS};
use super::slot::State;
use super::{Argument, process};
use crate::pg::server::database;
use crate::pg::server::shmem::Area;
use crate::pg::server::worker::{self, WorkMemory, WorkerSpec};
use pgrx::bgworkers::BackgroundWorker;
use std::ffi::CString;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

/// `backend_type` of the process.
pub const KIND: &str = "orochi detached worker";

/// A report with `more` queues the request again, behind those of other databases.
type Run = fn(&JobContext) -> JobReport;
/// A database and the index of a job.
type Request = [u32; 2];

static PARTS: Mutex<Vec<(&str, Run)>> = Mutex::new(Vec::new());
pub(super) static QUEUE: Area<Queue> = Area::new(c"orochi detached requests");

/// Requests in order of arrival, followed by zeros. Guarded by the registry's lock.
pub(super) struct Queue([[AtomicU32; 2]; SLOTS]);

impl Default for Queue {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Default::default()))
    }
}

/// Requests beyond the queue's capacity are dropped; their jobs repeat them.
fn with_queue<R>(change: impl FnOnce(&mut Vec<Request>) -> R) -> Option<R> {
    let (Queue(shared), _lock) = (QUEUE.get()?, LOCK.exclusive());
    let stored = shared.iter().map(|request| request.each_ref().map(|word| word.load(Relaxed)));
    let mut requests = Vec::from_iter(stored.take_while(|[database, _]| *database != 0));
    let result = change(&mut requests);
    let words = requests.into_iter().flatten().chain([0]);
    shared.iter().flatten().zip(words).for_each(|(shared, word)| shared.store(word, Relaxed));
    Some(result)
}

/// Adds the detached part of the maintenance job `name`. Only in `_PG_init`.
pub fn register(name: &'static str, run: Run) {
    PARTS.lock().unwrap_or_else(PoisonError::into_inner).push((name, run));
}

/// Queues a run in this database, and returns at once.
pub fn request(name: &str) {
    let Some((registry, job)) = registry::get().zip(jobs::all().iter().position(|job| job.name == name)) else {
        return;
    };
    let request = [database::current().to_u32(), job as u32];
    with_queue(|queue| queue.extend((!queue.contains(&request)).then_some(request)));
    registry.wake_launcher();
}

/// Starts the process for the oldest request of one of `databases`, unless one is running. Only in the launcher.
pub(super) fn start_next(registry: &Registry, databases: &[u32]) {
    let Some(slot) = registry.slot(DETACHED).filter(|slot| !slot.state().is_live()) else { return };
    let Some([database, job]) = with_queue(|queue| queue.first().copied()).flatten() else { return };
    if let Some(generation) = databases.contains(&database).then(|| registry.prepare(DETACHED, database)).flatten() {
        let argument = Argument { slot: DETACHED, generation }.pack();
        if !(WorkerSpec { kind: KIND, function: "orochi_detached_main", argument }.start_now_with(&job.to_string())) {
            return slot.leave(State::Stopped);
        }
    }
    with_queue(|queue| queue.retain(|request| *request != [database, job]));
}

/// The process.
pub(super) fn run(argument: u64) -> Option<()> {
    let registry = registry::get()?;
    let slot = process::enter(registry, DETACHED, Argument::unpack(argument).generation)?;
    let job = BackgroundWorker::get_extra().parse::<usize>().ok().filter(|_| !slot.stop_requested())?;
    let spec = *jobs::all().get(job)?;
    let (_, run) = *PARTS.lock().unwrap_or_else(PoisonError::into_inner).iter().find(|(name, _)| *name == spec.name)?;
    slot.begin_job(job, spec.stall_limit);
    worker::begin(Some(slot.database().into()));
    process::start_heartbeat();
    worker::report_activity(CString::new(spec.name).ok().as_deref());
    let requester =
        registry.views().iter().find(|view| view.database == slot.database()).map_or(DETACHED, |view| view.slot);
    match WorkMemory::new().guarded(|| run(&JobContext::new(registry, slot, requester))) {
        Ok(report) => {
            registry.slot(requester)?.add_work(report.work_done);
            if report.more {
                request(spec.name);
            }
        }
        Err(failure) => process::record(registry, requester, spec.name, failure),
    }
    Some(())
}
