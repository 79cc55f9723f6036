//! Makes a commit's wait for synchronous replication uninterruptible.
//!
//! On SIGINT or SIGTERM, PostgreSQL stops waiting and makes the transaction visible, although a failover would lose it. Between [`begin`] and [`end`] both signals
//! are deferred. That takes a flag and no system call, because the process's handlers are wrapped once.
//!
//! A fast shutdown would then wait for the standby forever, so it turns into an immediate one after about [`SHUTDOWN_GRACE_SECONDS`].

use crate::compat::session::port;
use crate::pg_sys::{self, SyncCommitLevel};
use crate::server::{postmaster, replication};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicUsize, Ordering::SeqCst};

const SHUTDOWN_GRACE_SECONDS: u32 = 5;

struct Signal {
    number: c_int,
    original_handler: AtomicUsize,
    is_deferred: AtomicBool,
}

impl Signal {
    const fn new(number: c_int) -> Self {
        Self { number, original_handler: AtomicUsize::new(0), is_deferred: AtomicBool::new(false) }
    }
}

static CANCEL: Signal = Signal::new(libc::SIGINT);
static TERMINATE: Signal = Signal::new(libc::SIGTERM);
static IS_ACTIVE: AtomicBool = AtomicBool::new(false);
/// Repeats a deferred SIGTERM every second. Null is a valid timer.
static TIMER: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
static HAS_TIMER: AtomicBool = AtomicBool::new(false);
static SECONDS_IN_SHUTDOWN: AtomicU32 = AtomicU32::new(0);
static SHOULD_DISCONNECT: OnceLock<fn() -> bool> = OnceLock::new();

thread_local! {
    static IS_INSTALLED: Cell<bool> = const { Cell::new(false) };
    /// The session's `synchronous_commit`, while it is overridden.
    static SESSION_LEVEL: Cell<Option<c_int>> = const { Cell::new(None) };
}

// Neither raises an error.
unsafe extern "C-unwind" {
    fn assign_synchronous_commit(level: c_int, extra: *mut c_void);
    fn PostmasterIsAliveInternal() -> bool;
}

/// While `condition` holds, SIGTERM closes the connection of a waiting commit, which goes on waiting. It must be async-signal-safe.
pub fn disconnect_when(condition: fn() -> bool) {
    SHOULD_DISCONNECT.get_or_init(|| condition);
}

/// Whether `synchronous_commit` is `on` or stronger.
pub fn is_synchronous() -> bool {
    // SAFETY: only the main thread changes settings.
    unsafe { pg_sys::synchronous_commit >= SyncCommitLevel::SYNCHRONOUS_COMMIT_REMOTE_FLUSH as c_int }
}

/// Raises `synchronous_commit` to `on` until [`end`].
pub fn force_synchronous() {
    if !is_synchronous() {
        SESSION_LEVEL.set(Some(replace_level(SyncCommitLevel::SYNCHRONOUS_COMMIT_REMOTE_FLUSH as c_int)));
    }
}

// PRIVATE: [session] Assigns the variable `synchronous_commit` for one commit, and calls its hook.
// Check: `assign_synchronous_commit`.
fn replace_level(level: c_int) -> c_int {
    // SAFETY: assigns the variable and calls its hook, as SET does. The hook ignores its second argument.
    unsafe {
        assign_synchronous_commit(level, null_mut());
        (&raw mut pg_sys::synchronous_commit).replace(level)
    }
}

// PRIVATE: [session] Clears `QueryCancelPending` and `ProcDiePending` until the commit has ended.
// Check: The ways out of `SyncRepWaitForLSN`.
/// Defers cancellation and termination, also if they are pending already. Raises nothing.
pub fn begin() {
    if !IS_INSTALLED.replace(true) {
        install();
    }
    IS_ACTIVE.store(true, SeqCst);
    for (signal, flag) in
        [(&CANCEL, &raw mut pg_sys::QueryCancelPending), (&TERMINATE, &raw mut pg_sys::ProcDiePending)]
    {
        // SAFETY: flags of this process, whose handlers no longer run.
        if unsafe { flag.replace(0) } != 0 {
            defer(signal);
        }
    }
}

/// Delivers the deferred signals. Call it first when a transaction ends. Raises nothing.
#[inline]
pub fn end() {
    if let Some(level) = SESSION_LEVEL.take() {
        replace_level(level);
    }
    if !IS_ACTIVE.load(SeqCst) {
        return;
    }
    // The wait also ends when the postmaster dies. Nobody may learn of that commit.
    // SAFETY: exits as on SIGQUIT. Without a postmaster, crash recovery follows in any case.
    unsafe {
        if (&raw const pg_sys::ProcDiePending).read_volatile() != 0 && !PostmasterIsAliveInternal() {
            libc::_exit(2);
        }
    }
    IS_ACTIVE.store(false, SeqCst);
    for signal in [&CANCEL, &TERMINATE] {
        if signal.is_deferred.swap(false, SeqCst) {
            set_timer(0);
            // SAFETY: runs this process's own handler.
            unsafe { libc::raise(signal.number) };
        }
    }
}

// PRIVATE: [session] Wraps the handlers of SIGINT and SIGTERM, so that a commit waits for its standby.
// Check: The ways out of `SyncRepWaitForLSN`; `pqsignal`.
fn install() {
    // SAFETY: all structures are plain data. A handler is replaced only after it has been saved, and only if it takes one argument.
    unsafe {
        for signal in [&CANCEL, &TERMINATE] {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal.number, null_mut(), &raw mut action);
            if ![libc::SIG_DFL, libc::SIG_IGN].contains(&action.sa_sigaction) && action.sa_flags & libc::SA_SIGINFO == 0
            {
                signal.original_handler.store(action.sa_sigaction, SeqCst);
                action.sa_sigaction = handle as *const () as usize;
                libc::sigaction(signal.number, &raw const action, null_mut());
            }
        }
        let mut event: libc::sigevent = std::mem::zeroed();
        (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_SIGNAL, libc::SIGTERM);
        HAS_TIMER.store(libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, TIMER.as_ptr()) == 0, SeqCst);
    }
}

/// The signal handler. Everything below is async-signal-safe.
extern "C-unwind" fn handle(number: c_int) {
    let signal = if number == libc::SIGINT { &CANCEL } else { &TERMINATE };
    // SAFETY: `install` has saved a handler of this type, and errno is this thread's.
    unsafe {
        if !IS_ACTIVE.load(SeqCst) {
            return std::mem::transmute::<usize, extern "C-unwind" fn(c_int)>(signal.original_handler.load(SeqCst))(
                number,
            );
        }
        let errno = *libc::__errno_location();
        defer(signal);
        *libc::__errno_location() = errno;
    }
}

fn defer(signal: &Signal) {
    signal.is_deferred.store(true, SeqCst);
    if signal.number != libc::SIGTERM {
        return;
    }
    set_timer(1);
    // SAFETY: a process in a transaction has a PGPROC. WAL senders change the field, so it is read as volatile.
    let state = unsafe { (&raw const (*pg_sys::MyProc).syncRepState).read_volatile() };
    if state != pg_sys::SYNC_REP_WAITING as c_int {
        return;
    }
    if SHOULD_DISCONNECT.get().is_some_and(|condition| condition()) {
        // SAFETY: the port is null in a background worker, and otherwise lives as long as the process. The descriptor stays open.
        unsafe {
            if let Some(port) = port().as_ref() {
                libc::shutdown(port.sock, libc::SHUT_RDWR);
            }
        }
    }
    if postmaster::is_shutting_down() && SECONDS_IN_SHUTDOWN.fetch_add(1, SeqCst) >= SHUTDOWN_GRACE_SECONDS {
        let message =
            "orochi: switching to immediate shutdown, because a commit is waiting for the synchronous standby\n";
        // SAFETY: the buffer is passed with its length.
        unsafe { libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len()) };
        replication::shut_down_immediately();
    }
}

/// Zero disarms it.
fn set_timer(seconds: libc::time_t) {
    let time = |tv_sec| libc::timespec { tv_sec, tv_nsec: 0 };
    let once = libc::itimerspec { it_interval: time(0), it_value: time(seconds) };
    if HAS_TIMER.load(SeqCst) {
        // SAFETY: the timer exists until the process exits.
        unsafe { libc::timer_settime(TIMER.load(SeqCst), 0, &raw const once, null_mut()) };
    }
}
