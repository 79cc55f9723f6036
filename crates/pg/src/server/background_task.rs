//! Background tasks: autonomous transactions that a worker runs while the session waits.
//!
//! The worker joins the session's lock group, as a parallel worker does. So the deadlock detector accounts for the
//! session's wait, and the worker blocks neither on the session's locks nor behind their waiters.

use super::worker::{self};
use crate::error::report::Report;
use crate::error::{Failure, capture};
use crate::server::{self, database};
use crate::{check_for_interrupts, pg_sys};
use pgrx::PgSqlErrorCode;
use std::ffi::{CStr, c_char, c_int};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// The arguments of a task.
pub type Arguments = [i64; 2];

/// A counter that the workers of a task share, to claim parts of the work.
pub struct WorkCounter(*const AtomicI64);

impl WorkCounter {
    /// Claims the next part, counted from 0.
    pub fn take(&self) -> i64 {
        // SAFETY: the counter is at the start of the task's segment, whose mapping is pinned until the worker exits.
        unsafe { &*self.0 }.fetch_add(1, Ordering::Relaxed)
    }
}

/// A background task, by the kind of its process in `pg_stat_activity` and the name of the exported entry function.
pub struct BackgroundTask {
    pub kind: &'static CStr,
    pub function: &'static CStr,
}

/// How long a session waits for a slot of `max_worker_processes`: tasks are short, but parallel queries are not.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for work that the session can do itself.
const OPTIONAL_START_TIMEOUT: Duration = Duration::from_secs(2);
/// Between attempts to register a worker.
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a session polls the worker of an optional task, and how long that may run without a wait event. A worker
/// that waits for the session's transaction spins like that: members of a lock group do not conflict, so there is no
/// lock wait and no deadlock check.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(100);
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A member of a lock group cannot lead another one, so its parallel workers would wait forever for its locks.
const NO_PARALLEL_WORKERS: [(&CStr, &CStr); 2] =
    [(c"max_parallel_workers_per_gather", c"0"), (c"max_parallel_maintenance_workers", c"0")];

/// Passed to the worker in `bgw_extra`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Request {
    leader: *mut pg_sys::PGPROC,
    leader_pid: c_int,
    database: pg_sys::Oid,
    /// A segment with the [`WorkCounter`], followed by an [`Outcome`] for each worker.
    memory: pg_sys::dsm_handle,
    /// The index of this worker's outcome.
    number: u32,
    lock_timeout: c_int,
    arguments: Arguments,
}

/// Of a larger error, an [`Outcome`] has only the SQLSTATE and the start of the message.
const REPORT_BYTES: usize = 16 << 10;

/// The result of a worker, in shared memory.
#[repr(C)]
struct Outcome {
    /// [`DONE`] or [`FAILED`]; 0 while there is no answer.
    state: u32,
    /// A serialized [`Report`] and its internal query.
    report: [u8; REPORT_BYTES],
}

const DONE: u32 = 1;
const FAILED: u32 = 2;

/// The outcome of a worker.
///
/// # Safety
/// `segment` must be a mapped task segment for more than `number` workers.
unsafe fn outcome(segment: *mut pg_sys::dsm_segment, number: usize) -> *mut Outcome {
    // SAFETY: the segment has the counter and more than `number` outcomes, so the offset is within it.
    unsafe { pg_sys::dsm_segment_address(segment).cast::<AtomicI64>().add(1).cast::<Outcome>().add(number) }
}

impl Outcome {
    fn read(&self) -> Result<(), Failure> {
        if self.state == DONE {
            return Ok(());
        }
        if self.state == FAILED
            && let Ok((report, internal_query)) = postcard::from_bytes(&self.report)
        {
            return Err(Report { internal_query, ..report }.into());
        }
        let message = "The background worker exited before completing its task.";
        Err(Failure::new(PgSqlErrorCode::ERRCODE_OPERATOR_INTERVENTION, message.into()))
    }

    fn write(&mut self, result: &Result<(), Failure>) {
        let Err(failure) = result else {
            self.state = DONE;
            return;
        };
        let message = &failure.message[..failure.message.floor_char_boundary(REPORT_BYTES / 2)];
        let short = Report { sqlstate: failure.code().into(), message: message.into(), ..Report::default() };
        for report in [failure.clone().into_report(), short] {
            if postcard::to_slice(&(&report, &report.internal_query), &mut self.report).is_ok() {
                self.state = FAILED;
                return;
            }
        }
    }
}

impl BackgroundTask {
    /// Runs the task. It has committed when this returns, even if the session's transaction later rolls back. An ERROR
    /// during the wait, such as a cancellation, terminates the worker first.
    pub fn run(&self, arguments: Arguments) -> Result<(), Failure> {
        self.run_in(database::current(), arguments)
    }

    /// The same in any database of the server, even one that is closed to connections.
    pub fn run_in(&self, database: pg_sys::Oid, arguments: Arguments) -> Result<(), Failure> {
        self.send(database, 1, START_TIMEOUT, false, arguments).unwrap_or_else(|| {
            Err(Failure::new(
                PgSqlErrorCode::ERRCODE_CONFIGURATION_LIMIT_EXCEEDED,
                "Could not start a background worker: all max_worker_processes slots are in use.".into(),
            ))
        })
    }

    /// The same for work that the session can do itself. False if it has to, because no worker slot is free or the
    /// worker waits for the session.
    pub fn offer(&self, arguments: Arguments) -> Result<bool, Failure> {
        self.send(database::current(), 1, OPTIONAL_START_TIMEOUT, true, arguments)
            .map_or(Ok(false), |result| result.map(|()| true))
    }

    /// The same for optional work, with up to `max_workers` workers.
    pub fn offer_to(&self, max_workers: usize, arguments: Arguments) -> Result<(), Failure> {
        self.send(database::current(), max_workers, OPTIONAL_START_TIMEOUT, false, arguments).unwrap_or(Ok(()))
    }

    /// Runs the task. `None` if no worker slot is free, or if `detects_stall` and a worker was terminated for stalling.
    fn send(
        &self,
        database: pg_sys::Oid,
        max_workers: usize,
        timeout: Duration,
        detects_stall: bool,
        arguments: Arguments,
    ) -> Option<Result<(), Failure>> {
        // SAFETY: the segment is zeroed, has an outcome for each worker, and stays mapped until it is detached here.
        // Outcomes are read after their workers have exited.
        unsafe {
            pg_sys::BecomeLockGroupLeader();
            let bytes = size_of::<AtomicI64>() + max_workers * size_of::<Outcome>();
            let segment = pg_sys::dsm_create(bytes, 0);
            std::ptr::write_bytes(pg_sys::dsm_segment_address(segment).cast::<u8>(), 0, bytes);
            let request = |number: usize| Request {
                leader: pg_sys::MyProc,
                leader_pid: pg_sys::MyProcPid,
                database,
                memory: pg_sys::dsm_segment_handle(segment),
                number: number as u32,
                lock_timeout: pg_sys::LockTimeout,
                arguments,
            };
            // Only the first one is waited for, so nothing can fail once one is running.
            let timeout = |number| if number == 0 { timeout } else { Duration::ZERO };
            let processes: Vec<_> =
                (0..max_workers).map_while(|number| self.start(request(number), timeout(number))).collect();
            let was_terminated = !wait(&processes, detects_stall);
            let outcomes = (0..processes.len()).map(|number| (*outcome(segment, number)).read());
            let result = outcomes.fold(Ok(()), Result::and);
            pg_sys::dsm_detach(segment);
            // The task may have changed the catalogs.
            pg_sys::AcceptInvalidationMessages();
            // A worker may have finished just before it was terminated.
            (!processes.is_empty() && (!was_terminated || result.is_ok())).then_some(result)
        }
    }

    /// Starts a worker as soon as a slot is free.
    fn start(&self, request: Request, timeout: Duration) -> Option<Process> {
        let mut worker = pg_sys::BackgroundWorker {
            bgw_flags: (pg_sys::BGWORKER_SHMEM_ACCESS | pg_sys::BGWORKER_BACKEND_DATABASE_CONNECTION) as c_int,
            bgw_start_time: pg_sys::BgWorkerStartTime::BgWorkerStart_ConsistentState,
            // BGW_NEVER_RESTART
            bgw_restart_time: -1,
            bgw_notify_pid: super::my_pid(),
            ..Default::default()
        };
        copy_text(&mut worker.bgw_name, self.kind);
        copy_text(&mut worker.bgw_type, self.kind);
        copy_text(&mut worker.bgw_library_name, c"orochi");
        copy_text(&mut worker.bgw_function_name, self.function);
        const { assert!(size_of::<Request>() <= pg_sys::BGW_EXTRALEN as usize) };
        // SAFETY: the assertion proves that the request fits into `bgw_extra`, and the write needs no alignment.
        unsafe { worker.bgw_extra.as_mut_ptr().cast::<Request>().write_unaligned(request) };
        let deadline = Instant::now() + timeout;
        loop {
            let mut handle = std::ptr::null_mut();
            // SAFETY: the names in `worker` are terminated, PostgreSQL copies the structure, and `handle` is a local.
            if unsafe { pg_sys::RegisterDynamicBackgroundWorker(&mut worker, &mut handle) } {
                return Some(handle);
            }
            if Instant::now() >= deadline {
                return None;
            }
            super::process::wait(START_POLL_INTERVAL);
        }
    }
}

pub(crate) fn copy_text(target: &mut [c_char], text: &CStr) {
    for (target, byte) in target.iter_mut().zip(text.to_bytes_with_nul()) {
        *target = *byte as c_char;
    }
}

type Process = *mut pg_sys::BackgroundWorkerHandle;

/// Waits until all workers have exited, even after an error, because they rely on the session's locks. False if they
/// were terminated for stalling.
fn wait(processes: &[Process], detects_stall: bool) -> bool {
    let shut_down = || {
        for process in processes {
            // SAFETY: `start` allocated the handle in the current memory context, which is not reset during the wait.
            unsafe { pg_sys::WaitForBackgroundWorkerShutdown(*process) };
        }
    };
    let end = || {
        // SAFETY: the handles live in the caller's memory context. Interrupts are held, so the wait returns and the
        // count is restored.
        unsafe {
            processes.iter().for_each(|process| pg_sys::TerminateBackgroundWorker(*process));
            pg_sys::InterruptHoldoffCount += 1;
            shut_down();
            pg_sys::InterruptHoldoffCount -= 1;
        }
    };
    let wait = || {
        let is_stalled = detects_stall && processes.iter().any(|process| stalls(*process));
        if is_stalled {
            end();
        }
        shut_down();
        !is_stalled
    };
    capture::on_error(wait, |_| end())
}

/// Waits until a worker exits, or has had no wait event for [`STALL_TIMEOUT`].
fn stalls(process: Process) -> bool {
    use pg_sys::BgwHandleStatus::{BGWH_NOT_YET_STARTED, BGWH_STARTED};
    let mut last_wait = Instant::now();
    while last_wait.elapsed() < STALL_TIMEOUT {
        let mut pid = 0;
        // SAFETY: `start` allocated the handle in the current memory context, which is not reset during the wait.
        match unsafe { pg_sys::GetBackgroundWorkerPid(process, &mut pid) } {
            BGWH_STARTED if !super::process::has_wait_event(pid) => {}
            BGWH_STARTED | BGWH_NOT_YET_STARTED => last_wait = Instant::now(),
            _ => return false,
        }
        super::process::wait(STALL_POLL_INTERVAL);
    }
    true
}

/// The body of a worker's entry function. Joins the session's lock group, calls `work` in separate transactions until
/// it returns false, and stores the outcome.
pub fn serve(mut work: impl FnMut(Arguments, &WorkCounter) -> bool) {
    // SAFETY: `start` registered this worker, and wrote a request to its `bgw_extra`.
    let request = unsafe { (*pg_sys::MyBgworkerEntry).bgw_extra.as_ptr().cast::<Request>().read_unaligned() };
    // SAFETY: this process has no locks yet. The entry of a process that is gone stays in memory, with another pid.
    if !unsafe { pg_sys::BecomeLockGroupMember(request.leader, request.leader_pid) } {
        return;
    }
    worker::begin_even_if_closed(request.database);
    worker::set(&NO_PARALLEL_WORKERS);
    // PRIVATE: [session] Assigns the variables `synchronous_commit` and `LockTimeout` in a background worker.
    // Check: `assign_synchronous_commit`, `RecordTransactionCommit`, `ProcSleep`.
    // SAFETY: only this thread writes the settings. The session's own commit flushes the worker's earlier WAL.
    unsafe {
        pg_sys::synchronous_commit = pg_sys::SyncCommitLevel::SYNCHRONOUS_COMMIT_OFF as c_int;
        pg_sys::LockTimeout = request.lock_timeout;
    }
    // An ERROR here means that the session has exited and the segment is gone.
    let Ok(Some(segment)) = worker::attempt(|| server::transaction(|| attach(request.memory))) else { return };
    // SAFETY: the segment stays mapped, and begins with the counter.
    let counter = WorkCounter(unsafe { pg_sys::dsm_segment_address(segment) }.cast());
    let result = worker::attempt(|| {
        while server::transaction(|| work(request.arguments, &counter)) {
            check_for_interrupts();
        }
    });
    // SAFETY: the segment holds the answer, which nobody reads before this process has ended.
    unsafe { (*outcome(segment, request.number as usize)).write(&result) };
}

/// Maps a segment until the process ends; `None` if it is gone.
fn attach(handle: pg_sys::dsm_handle) -> Option<*mut pg_sys::dsm_segment> {
    // SAFETY: `dsm_attach` accepts any handle, and its result is checked for null.
    unsafe {
        let segment = pg_sys::dsm_attach(handle);
        if segment.is_null() {
            return None;
        }
        pg_sys::dsm_pin_mapping(segment);
        Some(segment)
    }
}
