//! Ends one process with FATAL where a failed allocation would crash it, and thereby restart the server.
//!
//! An allocator must not unwind, and cannot know whether its caller handles a failure. So it only notes the refusal.
//! While an [`ExitOnExhaustion`] exists:
//!
//! - If the main thread then aborts, as Rust does, or dereferences null, as C does, the signal handler raises FATAL.
//!   The signal is synchronous, so for PostgreSQL this is like a FATAL in a function that it has called.
//! - Any other thread stops for good, and requests termination like `pg_terminate_backend()`.
//!
//! Other crashes remain crashes, as does a failure in a critical section or during exit.

use crate::ffi::unguarded::{errcode, errdetail, errfinish, errmsg, errstart, geterrcode};
use crate::pg_sys;
use pgrx::PgSqlErrorCode;
use std::ffi::{c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering::Relaxed, Ordering::SeqCst};
use std::time::Duration;

const SIGNALS: [c_int; 2] = [libc::SIGABRT, libc::SIGSEGV];
/// For aborting the transaction. The reserve for error reports may be gone by then.
const EXIT_RESERVE_BYTES: usize = 2 << 20;
/// The block that a full memory context needs to copy an error report.
const REPORT_BYTES: usize = 1 << 20;
/// A fault below this address is an access through a null pointer. Executables are mapped higher.
const NULL_RANGE: usize = 4 << 20;
/// A main thread that ignores a termination request this long waits for the stopped thread. Exceeds the clients' timeouts.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(10);

static IS_ACTIVE: AtomicBool = AtomicBool::new(false);
static IS_EXITING: AtomicBool = AtomicBool::new(false);
static HAS_STOPPED_THREAD: AtomicBool = AtomicBool::new(false);
/// The main thread was refused memory, and has not yet shown that it handled that.
static WAS_REFUSED: AtomicBool = AtomicBool::new(false);
static EXIT_RESERVE: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
static ON_EXIT: OnceLock<fn()> = OnceLock::new();

/// Protects the process until it is dropped.
pub struct ExitOnExhaustion {
    /// `None` within another one.
    previous: Option<[libc::sigaction; 2]>,
}

impl ExitOnExhaustion {
    // PRIVATE: [session] Handles SIGABRT and SIGSEGV in pipelines, to turn a failed allocation into FATAL.
    // Check: `errfinish` needs no memory beyond `ErrorContext`.
    /// `on_exit` is set once per process. It may run on any thread, and must neither allocate nor call PostgreSQL.
    pub fn enter(on_exit: Option<fn()>) -> Self {
        if let Some(callback) = on_exit {
            ON_EXIT.get_or_init(|| callback);
        }
        if IS_ACTIVE.swap(true, SeqCst) {
            return Self { previous: None };
        }
        // SAFETY: `malloc` has no preconditions. Without a reserve, the exit is attempted anyway.
        EXIT_RESERVE.store(unsafe { libc::malloc(EXIT_RESERVE_BYTES) }, SeqCst);
        // SAFETY: all zeros are a valid `sigaction`, and the handler has the signature for SA_SIGINFO.
        let install = |signal| unsafe {
            let [mut action, mut previous]: [libc::sigaction; 2] = std::mem::zeroed();
            action.sa_sigaction = on_signal as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO;
            libc::sigaction(signal, &action, &mut previous);
            previous
        };
        Self { previous: Some(SIGNALS.map(install)) }
    }
}

impl Drop for ExitOnExhaustion {
    fn drop(&mut self) {
        // A stopped thread relies on the handler until the process is gone.
        let Some(previous) = self.previous.filter(|_| !HAS_STOPPED_THREAD.load(SeqCst)) else { return };
        IS_ACTIVE.store(false, SeqCst);
        for (signal, action) in SIGNALS.into_iter().zip(previous) {
            // SAFETY: restores what `sigaction` returned for this signal.
            unsafe { libc::sigaction(signal, &action, null_mut()) };
        }
        release_reserve();
    }
}

/// Whether the process exits from within an allocation. Its private data may be borrowed or half updated, so abort
/// callbacks must leave that alone.
#[inline]
pub fn is_exiting() -> bool {
    IS_EXITING.load(SeqCst)
}

pub(super) fn is_active() -> bool {
    IS_ACTIVE.load(SeqCst)
}

/// Called when an allocation fails. In a protected process, it returns only on the main thread.
#[cold]
pub(super) fn note_refusal() {
    if !is_active() {
        return;
    }
    if !is_main_thread() {
        stop_thread();
    }
    WAS_REFUSED.store(true, SeqCst);
    unblock_signals();
}

/// librdkafka blocks all signals while it starts threads, which would bypass the handler.
pub(super) fn unblock_signals() {
    // SAFETY: all zeros are an empty set, and only this thread's mask changes.
    unsafe {
        let mut set = std::mem::zeroed();
        for signal in SIGNALS {
            libc::sigaddset(&mut set, signal);
        }
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &set, null_mut());
    }
}

/// Called at each statement and report, so that a later crash or PANIC is not blamed on a refusal that was handled.
#[inline]
pub(super) fn forget_refusal() {
    WAS_REFUSED.store(false, Relaxed);
}

/// Within a report: replaces the "administrator command" of a termination that a stopped thread has requested.
pub(super) fn explain_termination() {
    // SAFETY: error context callbacks run within a report.
    unsafe {
        if HAS_STOPPED_THREAD.load(SeqCst) && geterrcode() == PgSqlErrorCode::ERRCODE_ADMIN_SHUTDOWN as c_int {
            describe();
        }
    }
}

/// Exits if pgrx's guard would have no memory to copy the current report.
pub(super) fn exit_unless_reportable() {
    if is_active() && can_exit() {
        let mut probe = Vec::<u8>::new();
        match probe.try_reserve(REPORT_BYTES) {
            // SAFETY: the byte has been reserved. The compiler may remove an unused allocation, but not a volatile write to it.
            Ok(()) => unsafe { probe.as_mut_ptr().write_volatile(0) },
            Err(_) => exit(),
        }
    }
}

/// For a refusal that the caller is known to mishandle.
#[cfg(not(test))]
pub(super) fn exit_if_possible() {
    note_refusal();
    if is_active() && can_exit() {
        exit();
    }
}

fn stop_thread() -> ! {
    HAS_STOPPED_THREAD.store(true, SeqCst);
    prepare_exit();
    let mut signal = libc::SIGTERM;
    loop {
        // SAFETY: signals this process's main thread, which has handlers for both.
        unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), libc::getpid(), signal) };
        std::thread::sleep(DEADLOCK_TIMEOUT);
        signal = libc::SIGABRT;
    }
}

extern "C" fn on_signal(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes valid information: the sender of SIGABRT, or the address of a fault.
    let is_symptom = unsafe {
        match signal {
            libc::SIGABRT => (*info).si_pid() == libc::getpid(),
            _ => (*info).si_code > 0 && (*info).si_addr().addr() < NULL_RANGE,
        }
    };
    if is_symptom && is_main_thread() {
        let is_requested = signal == libc::SIGABRT && HAS_STOPPED_THREAD.load(SeqCst);
        // SAFETY: only the main thread changes the counter.
        let is_deadlocked = is_requested && unsafe { pg_sys::InterruptHoldoffCount } == 0;
        if can_exit() && (is_deadlocked || WAS_REFUSED.load(SeqCst)) {
            exit();
        }
        if is_requested {
            // The thread asks again. If the sender was `abort()`, that ends the process when the handler returns.
            return;
        }
    }
    // SAFETY: both calls are async-signal-safe. The signal is delivered when the handler returns.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

fn can_exit() -> bool {
    // SAFETY: called on the main thread, which owns these variables.
    !is_exiting() && unsafe { pg_sys::CritSectionCount == 0 && !pg_sys::proc_exit_inprogress }
}

fn exit() -> ! {
    IS_EXITING.store(true, SeqCst);
    prepare_exit();
    crate::server::threads::skip_destructors_at_exit();
    // SAFETY: this is `ereport` on the main thread, outside a critical section. FATAL neither returns nor unwinds, and
    // its report uses the memory that ErrorContext retains.
    unsafe {
        pg_sys::error_context_stack = null_mut();
        errstart(pg_sys::FATAL as c_int, null());
        describe();
        errfinish(c"exhaustion.rs".as_ptr(), line!() as c_int, c"exit".as_ptr());
    }
    std::process::abort()
}

/// # Safety
/// A report must be in progress.
unsafe fn describe() {
    // SAFETY: there is a report to modify, and the strings have no format specifiers.
    unsafe {
        errcode(PgSqlErrorCode::ERRCODE_OUT_OF_MEMORY as c_int);
        errmsg(c"out of memory".as_ptr());
        errdetail(c"The operating system refused an allocation without which this process cannot continue.".as_ptr());
    }
}

fn prepare_exit() {
    release_reserve();
    if let Some(callback) = ON_EXIT.get() {
        callback();
    }
}

fn release_reserve() {
    // SAFETY: null or the result of `malloc`, which the swap hands to one caller.
    unsafe { libc::free(EXIT_RESERVE.swap(null_mut(), SeqCst)) };
}

fn is_main_thread() -> bool {
    // SAFETY: system calls without arguments.
    unsafe { libc::syscall(libc::SYS_gettid) == libc::c_long::from(libc::getpid()) }
}
