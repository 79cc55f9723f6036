//! A gate in a relation's lock queue: a background worker that waits for a lock in place of a session.
//!
//! New requests that conflict with it queue behind it. The session remains free to run code, and holds a weaker lock, the *pin*, so
//! that the worker's request is not granted. PostgreSQL's own queueing rules then do the rest:
//!
//! - The session's request goes ahead of the gate, because the gate waits for the pin.
//! - If the session waits for a transaction behind the gate, that is a cycle. The deadlock detector resolves it by moving that
//!   transaction ahead of the gate ([`admit`]).

use super::lock_status::Waiter;
use super::locks::{self, Lock};
use crate::compat::workers::set_signal_handler;
use crate::memory::Context;
use crate::pg_sys::{self, BgwHandleStatus, Oid};
use crate::server::background_task::copy_text;
use crate::server::{self, database, worker};
use crate::transaction::subtransaction;
use crate::{LockMode, check_for_interrupts};
use pgrx::PgSqlErrorCode::{ERRCODE_LOCK_NOT_AVAILABLE, ERRCODE_T_R_DEADLOCK_DETECTED};
use std::ffi::{CStr, CString, c_int};
use std::time::Duration;

/// Long enough for a deadlock check after 1 ms.
const ADMISSION_WAIT: Duration = Duration::from_millis(2);

/// Bare declarations, without pgrx's guard: these are installed as signal handlers.
mod handlers {
    use std::ffi::c_int;
    unsafe extern "C-unwind" {
        pub(super) fn SignalHandlerForShutdownRequest(signal: c_int);
        pub(super) fn StatementCancelHandler(signal: c_int);
    }
}

/// Passed to the worker in `bgw_extra`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Request {
    session: i32,
    database: Oid,
    relation: Oid,
    mode: LockMode,
}

/// The weakest lock that makes a request for `mode` wait. `mode` must be SHARE or stronger.
pub fn pin_mode(mode: LockMode) -> LockMode {
    match mode {
        LockMode::AccessExclusive => LockMode::AccessShare,
        LockMode::Exclusive => LockMode::RowShare,
        _ => LockMode::RowExclusive,
    }
}

/// The worker, which is stopped when this is dropped. It also exits if its request is granted.
pub struct Gate(*mut pg_sys::BackgroundWorkerHandle);

impl Gate {
    /// `function` names an exported entry function that calls [`serve`]. `None` if no slot of `max_worker_processes` is free.
    pub fn start(function: &CStr, relation: Oid, mode: LockMode) -> Option<Self> {
        let mut worker = pg_sys::BackgroundWorker {
            bgw_flags: (pg_sys::BGWORKER_SHMEM_ACCESS | pg_sys::BGWORKER_BACKEND_DATABASE_CONNECTION) as c_int,
            bgw_start_time: pg_sys::BgWorkerStartTime::BgWorkerStart_ConsistentState,
            // BGW_NEVER_RESTART
            bgw_restart_time: -1,
            ..Default::default()
        };
        copy_text(&mut worker.bgw_name, c"orochi lock gate");
        copy_text(&mut worker.bgw_type, c"orochi lock gate");
        copy_text(&mut worker.bgw_library_name, c"orochi");
        copy_text(&mut worker.bgw_function_name, function);
        let request = Request { session: server::my_pid(), database: database::current(), relation, mode };
        const { assert!(size_of::<Request>() <= pg_sys::BGW_EXTRALEN as usize) };
        let mut handle = std::ptr::null_mut();
        // SAFETY: the request fits into `bgw_extra`, and the write needs no alignment. PostgreSQL copies the structure.
        let is_registered = Context::top().run(|| unsafe {
            worker.bgw_extra.as_mut_ptr().cast::<Request>().write_unaligned(request);
            pg_sys::RegisterDynamicBackgroundWorker(&mut worker, &mut handle)
        });
        is_registered.then(|| Self(handle))
    }

    /// `None` before it has started, and after it has exited.
    pub fn process(&self) -> Option<i32> {
        let (status, process) = self.status();
        (status == BgwHandleStatus::BGWH_STARTED).then_some(process)
    }

    pub fn has_exited(&self) -> bool {
        self.status().0 == BgwHandleStatus::BGWH_STOPPED
    }

    fn status(&self) -> (BgwHandleStatus::Type, i32) {
        let mut process = 0;
        // SAFETY: the handle is in the top memory context until `drop`.
        let status = unsafe { pg_sys::GetBackgroundWorkerPid(self.0, &mut process) };
        (status, process)
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        // SAFETY: this value owns the handle. A worker that has exited is recognized by the generation of its slot.
        unsafe {
            pg_sys::TerminateBackgroundWorker(self.0);
            pg_sys::pfree(self.0.cast());
        }
    }
}

/// The body of the worker's entry function. It connects to no database, so it starts quickly.
pub fn serve() {
    // SAFETY: `Gate::start` wrote a request to `bgw_extra`. The handlers are PostgreSQL's own. Termination is the normal end, so
    // it only cancels the wait, and logs nothing; before the connection is complete, it sets a flag.
    let (request, is_terminated) = unsafe {
        set_signal_handler(pg_sys::SIGTERM, handlers::SignalHandlerForShutdownRequest);
        pg_sys::BackgroundWorkerUnblockSignals();
        pg_sys::BackgroundWorkerInitializeConnection(std::ptr::null(), std::ptr::null(), 0);
        set_signal_handler(pg_sys::SIGTERM, handlers::StatementCancelHandler);
        let request = (*pg_sys::MyBgworkerEntry).bgw_extra.as_ptr().cast::<Request>().read_unaligned();
        (request, (&raw const pg_sys::ShutdownRequestPending).read_volatile() != 0)
    };
    if is_terminated {
        return;
    }
    // The only errors are a cancellation and a full lock table. The session starts another worker if it still needs one.
    drop(worker::attempt(|| {
        worker::set(crate::compat::workers::OWN_SETTINGS);
        let activity = format!("waiting for relation {} for process {}", request.relation.to_u32(), request.session);
        worker::report_activity(CString::new(activity).ok().as_deref());
        // SAFETY: the worker is connected, and has no transaction yet.
        unsafe { pg_sys::StartTransactionCommand() };
        Lock::relation(request.relation).in_database(request.database).acquire(request.mode);
        worker::abort_transaction();
    }));
}

// PRIVATE: [session] Relies on lock queues: a holder goes ahead of its waiters, and a deadlock check reorders them.
// Check: `ProcSleep`, `JoinWaitQueue`, `DeadLockCheck`.
/// Lets a transaction pass this session's gate. The caller holds the pin, and repeats this while the transaction still waits there.
pub fn admit(waiter: Waiter) {
    server::with_setting(c"deadlock_timeout", Some(c"1ms"), || {
        server::with_setting(c"log_lock_waits", Some(c"off"), || {
            let wait = || with_lock_timeout(ADMISSION_WAIT, || waiter.wait_for_end());
            drop(subtransaction::catch_any(&[ERRCODE_LOCK_NOT_AVAILABLE, ERRCODE_T_R_DEADLOCK_DETECTED], wait));
        })
    });
}

/// Locks a relation, ahead of this session's gate; false after `timeout`.
pub fn lock_within(relation: Oid, mode: LockMode, timeout: Duration) -> bool {
    // Before PostgreSQL 17, a conditional request never goes ahead of a waiter.
    let lock = || with_lock_timeout(timeout, || locks::lock_relation(relation, mode));
    subtransaction::catch(ERRCODE_LOCK_NOT_AVAILABLE, lock).is_some()
}

fn with_lock_timeout(timeout: Duration, wait: impl FnOnce()) {
    let milliseconds = CString::new(timeout.as_millis().clamp(1, i32::MAX as u128).to_string()).ok();
    server::with_setting(c"lock_timeout", milliseconds.as_deref(), wait);
    // A timeout that coincides with the end of the wait is still pending.
    check_for_interrupts();
}

/// Sleeps, and shows that as a wait for a relation's lock in `pg_stat_activity`.
pub fn sleep(duration: Duration) {
    let events = (pg_sys::WL_LATCH_SET | pg_sys::WL_TIMEOUT | pg_sys::WL_EXIT_ON_PM_DEATH) as c_int;
    let wait_event = pg_sys::PG_WAIT_LOCK | pg_sys::LockTagType::LOCKTAG_RELATION;
    // SAFETY: the latch is this process's own.
    unsafe {
        pg_sys::WaitLatch(pg_sys::MyLatch, events, duration.as_millis() as _, wait_event);
        pg_sys::ResetLatch(pg_sys::MyLatch);
    }
    check_for_interrupts();
}
