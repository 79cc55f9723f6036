//! Background tasks: autonomous transactions that a worker runs while the session waits.
//!
//! The worker joins the session's lock group, as a parallel worker does. So the deadlock detector accounts for the
//! session's wait, and the worker blocks neither on the session's locks nor behind their waiters.

use super::worker::{self, Failure};
use crate::pg::server::{self, database};
use crate::pg::{check_for_interrupts, pg_sys};
use pgrx::{PgSqlErrorCode, PgTryBuilder};
use std::ffi::{CStr, c_char, c_int};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// What the work is told.
pub type Arguments = [i64; 2];

/// A counter that all processes of a task share, to deal out the parts of the work.
pub struct WorkCounter(*const AtomicI64);

impl WorkCounter {
    /// The number of the next part, from 0 on, that nobody else gets.
    pub fn take(&self) -> i64 {
        // SAFETY: at the beginning of memory that stays mapped as long as this process works.
        unsafe { &*self.0 }.fetch_add(1, Ordering::Relaxed)
    }
}

/// A background task, by the kind of its process in `pg_stat_activity` and the name of the exported entry function.
pub struct BackgroundTask {
    pub kind: &'static CStr,
    pub function: &'static CStr,
}

/// How long a session waits for room in `max_worker_processes`: tasks are short, but parallel queries are not.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for work that the session can do itself.
const OPTIONAL_START_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it looks.
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a session looks at a process whose work it can do itself, and for how long that may be seen to wait for nothing that PostgreSQL knows of. What waits for the end of the
/// session's transaction looks like that: members of a group do not lock each other out, so no lock is waited for, and no deadlock found.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(100);
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Workers of a parallel query or index build would join this process, and wait forever for what it has locked as a member of the session's group: nobody leads a group who is in
/// another one.
const NO_PARALLEL_WORKERS: [(&CStr, &CStr); 2] =
    [(c"max_parallel_workers_per_gather", c"0"), (c"max_parallel_maintenance_workers", c"0")];

/// What the process gets with its registration.
#[repr(C)]
#[derive(Clone, Copy)]
struct Order {
    leader: *mut pg_sys::PGPROC,
    leader_pid: c_int,
    database: pg_sys::Oid,
    /// Memory that begins with the counter of [`WorkCounter`], behind which each process has room for its answer.
    memory: pg_sys::dsm_handle,
    /// Which of these processes it is.
    number: u32,
    lock_timeout: c_int,
    arguments: Arguments,
}

/// Bytes of a message in an [`Answer`].
const TEXT: usize = 1_000;

/// What the process leaves behind, in shared memory.
#[repr(C)]
struct Answer {
    /// [`DONE`] or [`FAILED`]; 0 while there is no answer.
    state: u32,
    sqlstate: i32,
    message: [u8; TEXT],
    detail: [u8; TEXT],
}

const DONE: u32 = 1;
const FAILED: u32 = 2;

/// Where the answer of a process is.
///
/// # Safety
/// The segment must have room for it.
unsafe fn answer(segment: *mut pg_sys::dsm_segment, number: usize) -> *mut Answer {
    // SAFETY: the caller's promise.
    unsafe { pg_sys::dsm_segment_address(segment).cast::<AtomicI64>().add(1).cast::<Answer>().add(number) }
}

impl Answer {
    fn read(&self) -> Result<(), Failure> {
        let text = |bytes: &[u8]| {
            let text = CStr::from_bytes_until_nul(bytes).map(|text| text.to_string_lossy().into_owned());
            text.ok().filter(|text| !text.is_empty())
        };
        match self.state {
            DONE => Ok(()),
            FAILED => Err(Failure {
                sqlstate: PgSqlErrorCode::from(self.sqlstate),
                message: text(&self.message).unwrap_or_default(),
                detail: text(&self.detail),
            }),
            _ => Err(Failure {
                sqlstate: PgSqlErrorCode::ERRCODE_OPERATOR_INTERVENTION,
                message: "The background worker exited before completing its task.".into(),
                detail: None,
            }),
        }
    }

    fn write(&mut self, result: &Result<(), Failure>) {
        let write = |target: &mut [u8; TEXT], text: &str| {
            let room = text.floor_char_boundary(TEXT - 1);
            target[..room].copy_from_slice(&text.as_bytes()[..room]);
        };
        self.state = DONE;
        if let Err(failure) = result {
            self.state = FAILED;
            self.sqlstate = failure.sqlstate as i32;
            write(&mut self.message, &failure.message);
            write(&mut self.detail, failure.detail.as_deref().unwrap_or_default());
        }
    }
}

impl BackgroundTask {
    /// Has the work done. It is committed when this returns, and stays if the session's transaction rolls back. An ERROR meanwhile, such as a
    /// request to cancel the statement, ends the process first.
    pub fn run(&self, arguments: Arguments) -> Result<(), Failure> {
        self.run_in(database::current(), arguments)
    }

    /// The same in any database of the server, even one that is closed to connections.
    pub fn run_in(&self, database: pg_sys::Oid, arguments: Arguments) -> Result<(), Failure> {
        self.send(database, 1, START_TIMEOUT, false, arguments).unwrap_or_else(|| {
            Err(Failure {
                sqlstate: PgSqlErrorCode::ERRCODE_CONFIGURATION_LIMIT_EXCEEDED,
                message: "Could not start a background worker: all max_worker_processes slots are in use.".into(),
                detail: None,
            })
        })
    }

    /// The same for work that the session can do itself; false if it has to, because there is no room for a process, or because the process waits for the session.
    pub fn offer(&self, arguments: Arguments) -> Result<bool, Failure> {
        self.send(database::current(), 1, OPTIONAL_START_TIMEOUT, true, arguments)
            .map_or(Ok(false), |result| result.map(|()| true))
    }

    /// The same for work that need not be done, by up to so many processes at a time, or as many as there is room for.
    pub fn offer_to(&self, most: usize, arguments: Arguments) -> Result<(), Failure> {
        self.send(database::current(), most, OPTIONAL_START_TIMEOUT, false, arguments).unwrap_or(Ok(()))
    }

    /// Has the work done; `None` if there is no room for a process, or if it was ended for its silence, which is looked for if `watched`.
    fn send(
        &self,
        database: pg_sys::Oid,
        most: usize,
        patience: Duration,
        watched: bool,
        arguments: Arguments,
    ) -> Option<Result<(), Failure>> {
        // SAFETY: within a transaction; the segment stays until it is detached, or the transaction ends.
        unsafe {
            pg_sys::BecomeLockGroupLeader();
            let bytes = size_of::<AtomicI64>() + most * size_of::<Answer>();
            let segment = pg_sys::dsm_create(bytes, 0);
            std::ptr::write_bytes(pg_sys::dsm_segment_address(segment).cast::<u8>(), 0, bytes);
            let order = |number: usize| Order {
                leader: pg_sys::MyProc,
                leader_pid: pg_sys::MyProcPid,
                database,
                memory: pg_sys::dsm_segment_handle(segment),
                number: number as u32,
                lock_timeout: pg_sys::LockTimeout,
                arguments,
            };
            // Only the first one is waited for, so nothing can fail once one is running.
            let patience = |number| if number == 0 { patience } else { Duration::ZERO };
            let processes: Vec<_> = (0..most).map_while(|number| self.start(order(number), patience(number))).collect();
            let was_ended = !wait(&processes, watched);
            let answers = (0..processes.len()).map(|number| (*answer(segment, number)).read());
            let result = answers.fold(Ok(()), Result::and);
            pg_sys::dsm_detach(segment);
            // Others have to see what was done.
            pg_sys::AcceptInvalidationMessages();
            // What was done in time is done.
            (!processes.is_empty() && (!was_ended || result.is_ok())).then_some(result)
        }
    }

    /// Starts a process as soon as there is room for it.
    fn start(&self, order: Order, patience: Duration) -> Option<Process> {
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
        const { assert!(size_of::<Order>() <= pg_sys::BGW_EXTRALEN as usize) };
        // SAFETY: there is room for the order, whose bytes nobody else reads.
        unsafe { worker.bgw_extra.as_mut_ptr().cast::<Order>().write_unaligned(order) };
        let deadline = Instant::now() + patience;
        loop {
            let mut handle = std::ptr::null_mut();
            // SAFETY: the description is complete.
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

fn copy_text(target: &mut [c_char], text: &CStr) {
    for (target, byte) in target.iter_mut().zip(text.to_bytes_with_nul()) {
        *target = *byte as c_char;
    }
}

type Process = *mut pg_sys::BackgroundWorkerHandle;

/// Waits for the end of all processes. None is left alone: they rely on the session's locks. False if one was `watched` and ended, because it waited for the session.
fn wait(processes: &[Process], watched: bool) -> bool {
    let shut_down = || {
        for process in processes {
            // SAFETY: the handle is valid until the session ends.
            unsafe { pg_sys::WaitForBackgroundWorkerShutdown(*process) };
        }
    };
    let end = || {
        // SAFETY: as above. They end at their next check for interrupts; this process must not leave before.
        unsafe {
            processes.iter().for_each(|process| pg_sys::TerminateBackgroundWorker(*process));
            pg_sys::InterruptHoldoffCount += 1;
            shut_down();
            pg_sys::InterruptHoldoffCount -= 1;
        }
    };
    let wait = || {
        let is_silent = watched && processes.iter().any(|process| falls_silent(*process));
        if is_silent {
            end();
        }
        shut_down();
        !is_silent
    };
    PgTryBuilder::new(AssertUnwindSafe(wait))
        .catch_others(|caught| {
            end();
            caught.rethrow()
        })
        .execute()
}

/// Waits for the end of a process, or until it has been silent for too long.
fn falls_silent(process: Process) -> bool {
    use pg_sys::BgwHandleStatus::{BGWH_NOT_YET_STARTED, BGWH_STARTED};
    let mut last_sign = Instant::now();
    while last_sign.elapsed() < STALL_TIMEOUT {
        let mut pid = 0;
        // SAFETY: the handle is valid until the session ends.
        match unsafe { pg_sys::GetBackgroundWorkerPid(process, &mut pid) } {
            BGWH_STARTED if !super::process::waits_for_something(pid) => {}
            BGWH_STARTED | BGWH_NOT_YET_STARTED => last_sign = Instant::now(),
            _ => return false,
        }
        super::process::wait(STALL_POLL_INTERVAL);
    }
    true
}

/// The process: joins the session, does the work in transactions, one after the other as long as there is more, and says what came of it. The whole of an entry function.
pub fn serve(mut work: impl FnMut(Arguments, &WorkCounter) -> bool) {
    // SAFETY: the order was written by `start`, which registered this process.
    let order = unsafe { (*pg_sys::MyBgworkerEntry).bgw_extra.as_ptr().cast::<Order>().read_unaligned() };
    // SAFETY: this process has no locks yet. The entry of a process that is gone stays in memory, with another pid.
    if !unsafe { pg_sys::BecomeLockGroupMember(order.leader, order.leader_pid) } {
        return;
    }
    worker::begin_even_if_closed(order.database);
    worker::set(&NO_PARALLEL_WORKERS);
    // SAFETY: settings of this process. What it writes has reached the disk when what the session writes afterwards has.
    unsafe {
        pg_sys::synchronous_commit = pg_sys::SyncCommitLevel::SYNCHRONOUS_COMMIT_OFF as c_int;
        pg_sys::LockTimeout = order.lock_timeout;
    }
    // An ERROR here means that the session has gone and taken the memory along.
    let Ok(Some(segment)) = worker::attempt(|| server::transaction(|| attach(order.memory))) else { return };
    // SAFETY: the segment stays mapped, and begins with the counter.
    let turns = WorkCounter(unsafe { pg_sys::dsm_segment_address(segment) }.cast());
    let result = worker::attempt(|| {
        while server::transaction(|| work(order.arguments, &turns)) {
            check_for_interrupts();
        }
    });
    // SAFETY: the segment holds the answer, which nobody reads before this process has ended.
    unsafe { (*answer(segment, order.number as usize)).write(&result) };
}

/// Maps a segment until the process ends; `None` if it is gone.
fn attach(handle: pg_sys::dsm_handle) -> Option<*mut pg_sys::dsm_segment> {
    // SAFETY: within a transaction, beyond which the mapping is to last.
    unsafe {
        let segment = pg_sys::dsm_attach(handle);
        if segment.is_null() {
            return None;
        }
        pg_sys::dsm_pin_mapping(segment);
        Some(segment)
    }
}
