//! What a background worker process needs: signals, a connection, a heartbeat timer, and recovery from errors.

use super::timer;
use crate::compat::workers::{OWN_SETTINGS, set_signal_handler};
use crate::error::{Failure, capture};
use crate::memory::new_context;
use crate::pg_sys;
use pgrx::bgworkers::{BackgroundWorkerBuilder, BgWorkerStartTime};
use std::ffi::{CStr, c_int};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

static IS_OWN: AtomicBool = AtomicBool::new(false);

/// Bare declarations, without pgrx's guard: these are installed as signal handlers.
mod handlers {
    use std::ffi::c_int;
    unsafe extern "C-unwind" {
        /// SIGTERM as in an ordinary backend: the next check for interrupts ends the process.
        pub(crate) fn die(signal: c_int);
        /// SIGHUP: sets `ConfigReloadPending` and the latch.
        pub(crate) fn SignalHandlerForConfigReload(signal: c_int);
        /// Makes the current lock wait, if any, check for a deadlock.
        pub(crate) fn CheckDeadLockAlert();
    }
}

unsafe extern "C-unwind" {
    /// In seconds (postmaster/autovacuum.h).
    static mut autovacuum_naptime: c_int;
}

/// A background worker to be started, by its name in `pg_stat_activity` and its entry function.
pub struct WorkerSpec {
    /// `backend_type` and, in the log, the kind of the process.
    pub kind: &'static str,
    /// Name of the exported entry function.
    pub function: &'static str,
    /// Handed to the entry function.
    pub argument: u64,
}

impl WorkerSpec {
    fn builder(&self) -> BackgroundWorkerBuilder {
        BackgroundWorkerBuilder::new(self.kind)
            .set_library("orochi")
            .set_function(self.function)
            .set_argument(Some(pg_sys::Datum::from(self.argument)))
            .enable_spi_access()
    }

    /// Registers a worker that the postmaster starts and keeps running. Only while preloading.
    pub fn start_with_server(&self, restart_after: Duration, in_recovery: bool) {
        let time = if in_recovery { BgWorkerStartTime::ConsistentState } else { BgWorkerStartTime::RecoveryFinished };
        self.builder().set_start_time(time).set_restart_time(Some(restart_after)).load();
    }

    /// Starts a worker that the postmaster does not restart. False if no slot of `max_worker_processes` is free.
    pub fn start_now(&self) -> bool {
        self.start_now_with("")
    }

    /// The same, with a text for the worker, of less than 128 bytes.
    pub fn start_now_with(&self, text: &str) -> bool {
        // It may also run on a standby.
        let builder = self.builder().set_start_time(BgWorkerStartTime::ConsistentState);
        let builder = builder.set_extra(text).set_restart_time(None).set_notify_pid(super::my_pid());
        builder.load_dynamic().is_ok()
    }
}

/// Lets the worker be terminated, interrupted and reconfigured like a backend, then connects it to a database, or
/// to the shared catalogs only. Call first. Raises if the database is gone.
pub fn begin(database: Option<pg_sys::Oid>) {
    connect(database, 0);
}

/// The same for a database that may be closed to connections.
pub(crate) fn begin_even_if_closed(database: pg_sys::Oid) {
    connect(Some(database), pg_sys::BGWORKER_BYPASS_ALLOWCONN);
}

/// Whether this process is a background worker that acts for Orochi itself, and not for a user.
pub fn is_own() -> bool {
    IS_OWN.load(Ordering::Relaxed)
}

/// Makes [`is_own`] true for a worker that [`begin_as`] has connected.
pub fn mark_as_own() {
    IS_OWN.store(true, Ordering::Relaxed);
}

fn connect(database: Option<pg_sys::Oid>, flags: u32) {
    mark_as_own();
    install_signal_handlers();
    // SAFETY: called once, in a background worker that was registered for a database connection.
    unsafe {
        match database {
            Some(oid) => pg_sys::BackgroundWorkerInitializeConnectionByOid(oid, pg_sys::InvalidOid, flags),
            None => pg_sys::BackgroundWorkerInitializeConnection(std::ptr::null(), std::ptr::null(), flags),
        }
    }
    set(OWN_SETTINGS);
    report_activity(None);
}

/// Overrides settings for the life of this process.
pub fn set(values: &[(&CStr, &CStr)]) {
    let (context, source) = (pg_sys::GucContext::PGC_SUSET, pg_sys::GucSource::PGC_S_OVERRIDE);
    for (name, value) in values {
        // SAFETY: both strings are terminated, and are copied. An override needs no transaction.
        unsafe { pg_sys::SetConfigOption(name.as_ptr(), value.as_ptr(), context, source) };
    }
}

/// The same for a worker that acts for a user, whose settings it has. Raises if the role may not log in.
pub fn begin_as(database: pg_sys::Oid, role: pg_sys::Oid) {
    install_signal_handlers();
    // SAFETY: called once, in a background worker that was registered for a database connection.
    unsafe { pg_sys::BackgroundWorkerInitializeConnectionByOid(database, role, 0) };
    report_activity(None);
}

fn install_signal_handlers() {
    // SAFETY: both handlers are PostgreSQL's own, and are installed before signals are unblocked.
    unsafe {
        set_signal_handler(pg_sys::SIGTERM, handlers::die);
        set_signal_handler(pg_sys::SIGHUP, handlers::SignalHandlerForConfigReload);
        pg_sys::BackgroundWorkerUnblockSignals();
    }
}

/// Shows in `pg_stat_activity` what the worker is doing, or that it waits.
pub fn report_activity(activity: Option<&CStr>) {
    use pg_sys::BackendState::{STATE_IDLE, STATE_RUNNING};
    // SAFETY: the text is copied.
    unsafe {
        match activity {
            Some(text) => pg_sys::pgstat_report_activity(STATE_RUNNING, text.as_ptr()),
            None => pg_sys::pgstat_report_activity(STATE_IDLE, std::ptr::null()),
        }
    }
}

/// Terminates this worker after `limit`. Unlike a statement timeout, user code cannot catch that.
pub fn terminate_after(limit: Duration) {
    unsafe extern "C-unwind" fn terminate() {
        // SAFETY: `raise` is async-signal-safe.
        unsafe { libc::raise(libc::SIGTERM) };
    }
    timer::every(limit, terminate);
}

/// Makes this worker the victim of its deadlocks.
///
/// PostgreSQL fails the process that finds a cycle, and each checks only once, after `deadlock_timeout`. This one
/// checks at once, and then repeatedly.
pub fn yield_in_deadlocks() {
    // SAFETY: a setting, which only this thread changes.
    let timeout = unsafe { pg_sys::DeadlockTimeout }.unsigned_abs();
    // Each check would log the wait again.
    set(&[(c"deadlock_timeout", c"1ms"), (c"log_lock_waits", c"off")]);
    // PRIVATE: [session] Calls the handler of the deadlock timeout from Orochi's own timer.
    // Check: `CheckDeadLockAlert`, `ProcSleep`.
    timer::every(Duration::from_millis((timeout / 10).max(10).into()), handlers::CheckDeadLockAlert);
}

pub fn autovacuum_interval() -> Duration {
    // SAFETY: a setting, which only this thread changes.
    Duration::from_secs(unsafe { autovacuum_naptime }.unsigned_abs().into())
}

/// Reads the configuration files again if the server was told to.
pub fn reload_settings() {
    // SAFETY: the flag is a `sig_atomic_t`, and workers reload between transactions.
    unsafe {
        if pg_sys::ConfigReloadPending != 0 {
            pg_sys::ConfigReloadPending = 0;
            pg_sys::ProcessConfigFile(pg_sys::GucContext::PGC_SIGHUP);
        }
    }
}

/// Flushes pending statistics to shared memory. Only outside a transaction.
pub fn report_statistics() {
    // SAFETY: it takes no pointer, and workers call it between transactions, as it asserts.
    unsafe { pg_sys::pgstat_report_stat(false) };
}

/// Runs `body` in a transaction of its own. An ERROR leaves the transaction to [`guarded`].
pub fn in_transaction<R>(body: impl FnOnce() -> R) -> R {
    // SAFETY: no transaction is open in a worker between two pieces of work.
    unsafe {
        pg_sys::SetCurrentStatementStartTimestamp();
        pg_sys::StartTransactionCommand();
    }
    let result = body();
    // SAFETY: `body` has returned normally, so the transaction that was started here is still open.
    unsafe { pg_sys::CommitTransactionCommand() };
    result
}

/// A worker's memory context, which is reset after each task.
pub struct WorkMemory(pg_sys::MemoryContext);

impl WorkMemory {
    /// Creates the memory context. Once per process.
    pub fn new() -> Self {
        // SAFETY: TopMemoryContext exists in every process; the name is a constant.
        Self(unsafe { new_context(pg_sys::TopMemoryContext, c"orochi worker") })
    }

    /// Runs `body` as [`attempt`] does, with this memory current.
    pub fn guarded<R>(&self, body: impl FnOnce() -> R) -> Result<R, Failure> {
        // SAFETY: the context lives as long as the process.
        unsafe { pg_sys::MemoryContextSwitchTo(self.0) };
        let result = attempt(body);
        // SAFETY: nothing outlives a piece of work in this memory; the current context is switched away first.
        unsafe {
            pg_sys::MemoryContextSwitchTo(pg_sys::TopMemoryContext);
            pg_sys::MemoryContextReset(self.0);
        }
        result
    }
}

/// Runs `body`. An ERROR or a panic aborts the transaction that it left open, releases what it held, and becomes a value.
pub fn attempt<R>(body: impl FnOnce() -> R) -> Result<R, Failure> {
    // SAFETY: reads the current context, which outlives transactions in a worker.
    let memory = unsafe { pg_sys::CurrentMemoryContext };
    let result = capture::catch(body).map_err(|caught| caught.failure());
    if result.is_err() {
        recover();
        // SAFETY: `memory` was current before the aborted transaction began, so the abort has not freed it.
        unsafe { pg_sys::MemoryContextSwitchTo(memory) };
    }
    result
}

/// Aborts the open transaction, if there is one, with all its subtransactions.
pub fn abort_transaction() {
    // SAFETY: the function handles every transaction state, including none.
    unsafe { pg_sys::AbortOutOfAnyTransaction() };
}

/// What PostgreSQL's own worker loops do after an error, besides reporting it.
fn recover() {
    // SAFETY: the error state has been flushed when the error was turned into a panic. These calls are meant to be
    // made in any state; a failure among them ends the process, which is then restarted.
    unsafe {
        pg_sys::LWLockReleaseAll();
        pg_sys::ConditionVariableCancelSleep();
        pg_sys::pgstat_report_wait_end();
        if !pg_sys::MyReplicationSlot.is_null() {
            pg_sys::ReplicationSlotRelease();
        }
    }
    abort_transaction();
    report_activity(None);
}
