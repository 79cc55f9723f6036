//! Processes of the server: exit callbacks, signals, latches.

use crate::compat::workers;
use crate::{check_for_interrupts, pg_sys};
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_long};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// What this process runs at exit. The postmaster registers nothing, so a fork starts with an empty list.
static EXIT_CALLBACKS: Mutex<Vec<fn()>> = Mutex::new(Vec::new());

/// Runs `callback` when this process leaves shared memory, after its transaction has been aborted. A callback that
/// is registered already is not registered again. It must neither raise nor wait.
pub fn at_exit_once(callback: fn()) {
    let Ok(mut callbacks) = EXIT_CALLBACKS.lock() else { return };
    if callbacks.iter().any(|known| std::ptr::fn_addr_eq(*known, callback)) {
        return;
    }
    callbacks.push(callback);
    if callbacks.len() == 1 {
        // SAFETY: `run_exit_callbacks` raises nothing.
        unsafe { pg_sys::on_shmem_exit(Some(run_exit_callbacks), pg_sys::Datum::from(0)) };
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn run_exit_callbacks(_code: i32, _arg: pg_sys::Datum) {
    if let Ok(callbacks) = EXIT_CALLBACKS.try_lock() {
        callbacks.iter().for_each(|callback| callback());
    }
}

/// How long a yielding process runs between two yields.
const TIME_SLICE: Duration = Duration::from_micros(700);

thread_local! {
    /// When this process next yields the CPU, if yielding is enabled.
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes [`yield_cpu`] yield after each time slice. Otherwise other processes wait up to 4 ms for a busy one: with lazy
/// preemption (Linux 6.13 and later), it loses the CPU only at the next tick or system call.
pub fn enable_yielding() {
    request_short_slices();
    NEXT_YIELD.set(Some(Instant::now()));
}

/// A process that yields is charged for the rest of its slice, about 3 ms. So this one requests slices of
/// [`TIME_SLICE`], which Linux supports since 6.12. Older kernels and other scheduling policies are unaffected.
fn request_short_slices() {
    // SAFETY: `sched_attr` has only integers, so zero is valid. The kernel reads `size` bytes of it.
    unsafe {
        let mut wanted: libc::sched_attr = std::mem::zeroed();
        wanted.size = size_of::<libc::sched_attr>() as u32;
        wanted.sched_nice = libc::getpriority(libc::PRIO_PROCESS, 0);
        wanted.sched_runtime = TIME_SLICE.as_nanos() as u64;
        if libc::sched_getscheduler(0) == libc::SCHED_OTHER {
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const wanted, 0);
        }
    }
}

/// Serves interrupts in a loop that computes for long.
pub fn yield_cpu() {
    check_for_interrupts();
    if NEXT_YIELD.get().is_some_and(|next| Instant::now() >= next) {
        // SAFETY: `sched_yield` takes no arguments and touches no memory.
        unsafe { libc::sched_yield() };
        NEXT_YIELD.set(Some(Instant::now() + TIME_SLICE));
    }
}

/// The same for a loop over rows, where reading the clock in each step would be too slow.
#[inline]
pub fn yield_cpu_at(step: usize) {
    if step.is_multiple_of(32) {
        yield_cpu();
    }
}

/// True in a process that runs a part of another's statement.
#[inline]
pub fn is_parallel_worker() -> bool {
    // SAFETY: only the main thread writes the variable.
    unsafe { pg_sys::ParallelWorkerNumber >= 0 }
}

/// The process that a parallel worker or background task works for; otherwise this one.
pub fn leader_pid() -> i32 {
    // SAFETY: PGPROC entries are never freed, and a leader's is not reused while its group has members.
    let leader = unsafe { pg_sys::MyProc.as_ref().and_then(|process| process.lockGroupLeader.as_ref()) };
    leader.map_or_else(super::my_pid, |leader| leader.pid)
}

pub fn is_autovacuum_worker() -> bool {
    // SAFETY: set once when the process starts.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_AUTOVAC_WORKER }
}

/// True if `pid` is a process of this server that is connected: a process that has just been started is not yet.
pub fn is_server_process(pid: i32) -> bool {
    // SAFETY: looks the pid up under ProcArrayLock; only the null test is used.
    pid != 0 && unsafe { !pg_sys::BackendPidGetProc(pid).is_null() }
}

/// Whether a process reports a wait event, such as a lock or I/O.
pub(crate) fn has_wait_event(pid: i32) -> bool {
    // SAFETY: PGPROC entries are never freed; the number may change while it is read.
    unsafe {
        pg_sys::BackendPidGetProc(pid)
            .as_ref()
            .is_some_and(|process| (&raw const process.wait_event_info).read_volatile() != 0)
    }
}

/// Sets the latch of another process of this server. Does nothing if it is gone.
pub fn wake(pid: i32) {
    if pid == 0 {
        return;
    }
    // SAFETY: PGPROC entries are never freed, so a process that ends meanwhile leaves a valid latch, and setting
    // it wakes at worst an unrelated process once too often.
    unsafe {
        let proc = pg_sys::BackendPidGetProc(pid);
        if !proc.is_null() {
            pg_sys::SetLatch(&raw mut (*proc).procLatch);
        }
    }
}

// PRIVATE: [session] Sends a catchup interrupt, to make an idle session run a transaction.
// Check: `ProcessCatchupInterrupt`.
/// Sends a catchup interrupt, on which an idle session runs an empty transaction and so its transaction callbacks. Does
/// nothing if the process has exited.
pub fn run_empty_transaction(pid: i32) {
    // SAFETY: with -1 as the slot, PostgreSQL searches for the PID, and signals nothing if it is unknown.
    unsafe { pg_sys::SendProcSignal(pid, pg_sys::ProcSignalReason::PROCSIG_CATCHUP_INTERRUPT, -1) };
}

/// Asks a worker process to end: first to continue if it was stopped, then to terminate as by `pg_terminate_backend`.
/// Returns false if it is gone. `pid` must come from the registry, which forgets a process when it exits. SIGKILL is
/// no option: it makes the server restart.
pub fn terminate(pid: i32) -> bool {
    // SAFETY: `kill` takes no pointer, and a positive PID addresses one process, never a group.
    pid > 0 && unsafe { libc::kill(pid, libc::SIGCONT) == 0 && libc::kill(pid, libc::SIGTERM) == 0 }
}

/// Sleeps until this process's latch is set or `timeout` has passed, and serves interrupts: termination and
/// cancellation raise, barriers are processed. Ends the process if the postmaster has died.
pub fn wait(timeout: Duration) {
    sleep(timeout);
    check_for_interrupts();
}

/// The same for an idle background worker, which exits without a message when it is terminated, as at each shutdown.
/// With `code` 0 the postmaster unregisters the worker; with 1 it restarts a static one.
pub fn wait_or_exit(timeout: Duration, code: c_int) {
    sleep(timeout);
    // SAFETY: reads a flag of this process; no transaction is open, and nothing that lives on the stack has to be dropped.
    unsafe {
        if pg_sys::ProcDiePending != 0 {
            pg_sys::proc_exit(code);
        }
    }
    check_for_interrupts();
}

fn sleep(timeout: Duration) {
    let events = pg_sys::WL_LATCH_SET | pg_sys::WL_TIMEOUT | pg_sys::WL_EXIT_ON_PM_DEATH;
    let milliseconds = c_long::try_from(timeout.as_millis()).unwrap_or(c_long::MAX);
    // SAFETY: MyLatch is this process's own latch.
    unsafe {
        pg_sys::WaitLatch(pg_sys::MyLatch, events as c_int, milliseconds, pg_sys::PG_WAIT_EXTENSION);
        pg_sys::ResetLatch(pg_sys::MyLatch);
    }
}

/// The PIDs of the background workers in `pg_stat_activity`. Only in a transaction.
pub fn background_workers() -> Vec<i32> {
    // SAFETY: no arguments. The status array is copied into memory that lasts for the transaction.
    let count = unsafe { pg_sys::pgstat_fetch_stat_numbackends() };
    // SAFETY: the index is within the transaction's copy of the status array, which has `count` entries.
    let status = |index| unsafe { workers::session_status(index).as_ref() };
    let is_worker = |status: &&pg_sys::PgBackendStatus| status.st_backendType == pg_sys::BackendType::B_BG_WORKER;
    (1..=count).filter_map(status).filter(is_worker).map(|status| status.st_procpid).collect()
}

/// The PIDs of the autovacuum workers that are connected to this database now.
pub fn autovacuum_workers() -> Vec<i32> {
    // SAFETY: no entry of the previous copy of the status array is borrowed. The new one lasts for the transaction.
    let count = unsafe {
        pg_sys::pgstat_clear_backend_activity_snapshot();
        pg_sys::pgstat_fetch_stat_numbackends()
    };
    // SAFETY: the index is within the transaction's copy of the status array, which has `count` entries.
    let status = |index| unsafe { workers::session_status(index).as_ref() };
    let is_worker = |status: &&pg_sys::PgBackendStatus| {
        status.st_backendType == pg_sys::BackendType::B_AUTOVAC_WORKER
            && status.st_databaseid == super::database::current()
    };
    (1..=count).filter_map(status).filter(is_worker).map(|status| status.st_procpid).collect()
}

/// Kind of a background worker, as `pg_stat_activity` shows it to those who may see it; `None` if it is gone.
pub fn background_worker_kind(pid: i32) -> Option<String> {
    // SAFETY: null, or a terminated string that stays until the next call.
    unsafe {
        let kind = pg_sys::GetBackgroundWorkerTypeByPid(pid);
        (!kind.is_null()).then(|| CStr::from_ptr(kind).to_string_lossy().into_owned())
    }
}

/// In microseconds, the unit of timestamps.
const SECOND: i64 = 1_000_000;

/// The number of other sessions that were active within the last second, by the transaction's statistics snapshot.
pub fn active_sessions() -> usize {
    // SAFETY: no arguments. The status array is copied into memory that lasts for the transaction.
    let (count, now) = unsafe { (pg_sys::pgstat_fetch_stat_numbackends(), pg_sys::GetCurrentTimestamp()) };
    let is_active = |index: &i32| {
        // SAFETY: the index is within the transaction's copy of the status array, which has `count` entries.
        unsafe { workers::session_status(*index).as_ref() }.is_some_and(|session| {
            session.st_backendType == pg_sys::BackendType::B_BACKEND
                && session.st_procpid != super::my_pid()
                && (session.st_state == pg_sys::BackendState::STATE_RUNNING
                    || now - session.st_state_start_timestamp < SECOND)
        })
    };
    (1..=count).filter(is_active).count()
}

/// Waits until a socket can be read, or written to, this process's latch is set, or `timeout` has passed, and serves interrupts. Ends the process if the
/// postmaster has died.
pub fn wait_for_socket(socket: c_int, to_write: bool, timeout: Duration) {
    let event = if to_write { pg_sys::WL_SOCKET_WRITEABLE } else { pg_sys::WL_SOCKET_READABLE };
    let events = event | pg_sys::WL_LATCH_SET | pg_sys::WL_TIMEOUT | pg_sys::WL_EXIT_ON_PM_DEATH;
    let milliseconds = c_long::try_from(timeout.as_millis()).unwrap_or(c_long::MAX).saturating_add(1);
    // SAFETY: MyLatch is this process's own latch; a socket that is not open is an ERROR.
    unsafe {
        pg_sys::WaitLatchOrSocket(pg_sys::MyLatch, events as c_int, socket, milliseconds, pg_sys::PG_WAIT_EXTENSION);
        pg_sys::ResetLatch(pg_sys::MyLatch);
    }
    check_for_interrupts();
}

/// Reserves a file descriptor that PostgreSQL does not manage, so that enough remain for its own files.
pub struct ExternalFile(());

impl ExternalFile {
    /// None if there are too many.
    pub fn reserve() -> Option<Self> {
        // SAFETY: it only updates fd.c's count, and may close cached virtual descriptors.
        if unsafe { pg_sys::AcquireExternalFD() } { Some(Self(())) } else { None }
    }
}

impl Drop for ExternalFile {
    fn drop(&mut self) {
        // SAFETY: each value of this type stands for one successful reservation.
        unsafe { pg_sys::ReleaseExternalFD() };
    }
}

/// Starts a thread; never in the postmaster. It gets no signals, which are the main thread's business, and must not call PostgreSQL.
pub fn spawn_thread<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<T>> {
    // SAFETY: the sets are plain values, and the mask of this thread is put back. A new thread has the mask of the one that starts it.
    unsafe {
        let (mut all, mut before) = (std::mem::zeroed(), std::mem::zeroed());
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &all, &mut before);
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(body);
        libc::pthread_sigmask(libc::SIG_SETMASK, &before, std::ptr::null_mut());
        thread
    }
}
