//! Processes of the server: exit callbacks, signals, latches.

use crate::pg::compat::workers;
use crate::pg::{check_for_interrupts, pg_sys};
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

/// Has this process end without the clean-up of C libraries, which would pull memory from under threads that still run. To be called before anything else asks to be told of the
/// end: PostgreSQL's own clean-up comes before.
pub fn leave_threads_at_exit() {
    // SAFETY: `end_now` raises nothing.
    unsafe { pg_sys::on_proc_exit(Some(end_now), pg_sys::Datum::from(0)) };
}

unsafe extern "C-unwind" fn end_now(code: c_int, _argument: pg_sys::Datum) {
    // SAFETY: a plain system call.
    unsafe { libc::_exit(code) }
}

/// How long a process that lets others go first computes in one go.
const TIME_SLICE: Duration = Duration::from_micros(700);

thread_local! {
    /// When this process lets others go first the next time, if it does.
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lets other processes go first from now on whenever this one calls [`yield_cpu`], after each turn. Otherwise they wait up to 4 ms for a process that
/// computes: a kernel that preempts lazily (Linux since 6.13) takes the processor away only at its next tick, or when the process enters it.
pub fn let_others_go_first() {
    ask_for_short_slices();
    NEXT_YIELD.set(Some(Instant::now()));
}

/// Who gives way is charged for the rest of its slice, some 3 ms. So this process asks for slices as long as its turns, which Linux gives since 6.12. What is too old for that, or
/// has another policy, stays as it is.
fn ask_for_short_slices() {
    // SAFETY: plain system calls about this process; the structure is made of numbers.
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
        // SAFETY: a plain system call.
        unsafe { libc::sched_yield() };
        NEXT_YIELD.set(Some(Instant::now() + TIME_SLICE));
    }
}

/// The same for a loop over rows, whose steps take hardly longer than a look at the clock.
#[inline]
pub fn yield_cpu_at(step: usize) {
    if step.is_multiple_of(32) {
        yield_cpu();
    }
}

/// True in a process that runs a part of another's statement.
#[inline]
pub fn is_parallel_worker() -> bool {
    // SAFETY: a plain read of this process's state.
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

/// Whether a process waits for something that PostgreSQL knows of, such as a lock or a disk.
pub fn waits_for_something(pid: i32) -> bool {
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

/// Has a session that waits for its client run an empty transaction, as it does when it has to catch up with changes of the catalogs. Callbacks of
/// transactions are called then. Does nothing if it is gone.
pub fn run_empty_transaction(pid: i32) {
    // SAFETY: finds the process by its number; one that is busy notices it later.
    unsafe { pg_sys::SendProcSignal(pid, pg_sys::ProcSignalReason::PROCSIG_CATCHUP_INTERRUPT, -1) };
}

/// Asks a worker process to end: first to continue if it was stopped, then to terminate as by `pg_terminate_backend`.
/// Returns false if it is gone. `pid` must come from the registry, which forgets a process when it exits. SIGKILL is
/// no option: it makes the server restart.
pub fn terminate(pid: i32) -> bool {
    // SAFETY: plain system calls.
    pid > 0 && unsafe { libc::kill(pid, libc::SIGCONT) == 0 && libc::kill(pid, libc::SIGTERM) == 0 }
}

/// Sleeps until this process's latch is set or `timeout` has passed, and serves interrupts: termination and
/// cancellation raise, barriers are processed. Ends the process if the postmaster has died.
pub fn wait(timeout: Duration) {
    sleep(timeout);
    check_for_interrupts();
}

/// The same between two pieces of work of a background worker: a request to end, which each stop of the server makes, is obeyed without a
/// message. With `code` 0 the server forgets the worker, with 1 it starts one again that it has started by itself.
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

/// Process ids of the background workers that show themselves: all that are connected to shared memory. Only in a transaction.
pub fn background_workers() -> Vec<i32> {
    // SAFETY: within a transaction, which keeps what it has learnt of others.
    let count = unsafe { pg_sys::pgstat_fetch_stat_numbackends() };
    // SAFETY: there are so many; the result stays as long as the transaction.
    let status = |place| unsafe { workers::session_status(place).as_ref() };
    let is_worker = |status: &&pg_sys::PgBackendStatus| status.st_backendType == pg_sys::BackendType::B_BG_WORKER;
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

/// Microseconds of a timestamp.
const SECOND: i64 = 1_000_000;

/// How many other sessions have been at work within the last second, as far as this transaction knows.
pub fn sessions_at_work() -> usize {
    // SAFETY: within a transaction, which keeps what it has learnt of others.
    let (count, now) = unsafe { (pg_sys::pgstat_fetch_stat_numbackends(), pg_sys::GetCurrentTimestamp()) };
    let is_at_work = |place: &i32| {
        // SAFETY: there are so many; the result stays as long as the transaction.
        unsafe { workers::session_status(*place).as_ref() }.is_some_and(|session| {
            session.st_backendType == pg_sys::BackendType::B_BACKEND
                && session.st_procpid != super::my_pid()
                && (session.st_state == pg_sys::BackendState::STATE_RUNNING
                    || now - session.st_state_start_timestamp < SECOND)
        })
    };
    (1..=count).filter(is_at_work).count()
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

/// A file or socket that PostgreSQL does not manage, but counts, so that there is room for its own.
pub struct ExternalFile(());

impl ExternalFile {
    /// None if there are too many.
    pub fn reserve() -> Option<Self> {
        // SAFETY: counts.
        if unsafe { pg_sys::AcquireExternalFD() } { Some(Self(())) } else { None }
    }
}

impl Drop for ExternalFile {
    fn drop(&mut self) {
        // SAFETY: reserved before.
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
