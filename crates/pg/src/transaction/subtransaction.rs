//! Runs code in a subtransaction and catches its errors.

use crate::error::{Failure, capture};
use crate::ffi::headers::TimeoutId;
use crate::pg_sys;
use pgrx::prelude::*;
use std::ffi::c_int;

/// Runs `body` in a subtransaction that is rolled back on ERROR. Cancellation and termination are rethrown.
pub fn attempt<R>(body: impl FnOnce() -> R) -> Result<R, Failure> {
    run(body, |_| true, is_no_interrupt)
}

/// Like [`attempt`], but catches only one SQLSTATE.
pub fn catch<R>(sqlstate: PgSqlErrorCode, body: impl FnOnce() -> R) -> Option<R> {
    run(body, |_| true, |found| found == sqlstate).ok()
}

/// Like [`catch`], for several SQLSTATEs.
pub fn catch_any<R>(sqlstates: &[PgSqlErrorCode], body: impl FnOnce() -> R) -> Result<R, Failure> {
    run(body, |_| true, |found| sqlstates.contains(&found))
}

/// Runs a read-only `body` in a subtransaction that is rolled back, to release its locks. Errors are rethrown.
pub fn releasing_locks<R>(body: impl FnOnce() -> R) -> R {
    run(body, |_| false, |_| false).unwrap_or_else(|failure| failure.raise_as("a subtransaction failed".into()))
}

/// Rethrows an error of `body` after rolling it back, so that whoever catches it can continue the transaction.
pub fn atomically<R>(body: impl FnOnce() -> R) -> R {
    run(body, |_| true, |_| false).unwrap_or_else(|failure| failure.raise_as("a subtransaction failed".into()))
}

/// The same, and also rolls back if `body` returns an `Err`.
pub fn unless_err<T, E>(body: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    run(body, Result::is_ok, |_| false).unwrap_or_else(|failure| failure.raise_as("a subtransaction failed".into()))
}

/// The `lock_timeout` of a probe.
const PROBE_LOCK_TIMEOUT_MS: c_int = 20;

// PRIVATE: [session] Assigns the variable `LockTimeout` during a probe.
// Check: `ProcSleep` reads it for each wait.
/// Runs a read-only `body` in a subtransaction that is always rolled back, to release its locks. A lock wait fails with
/// an error that [`is_locked`] recognizes.
pub fn probe<R>(body: impl FnOnce() -> R) -> Result<R, Failure> {
    // SAFETY: only the main thread uses the setting, which is restored below.
    let before = unsafe { std::ptr::replace(&raw mut pg_sys::LockTimeout, PROBE_LOCK_TIMEOUT_MS) };
    let result = capture::catch(|| run(body, |_| false, is_no_interrupt));
    // SAFETY: only the main thread uses the setting.
    unsafe { pg_sys::LockTimeout = before };
    result.unwrap_or_else(|caught| caught.rethrow())
}

/// Whether a probe failed on a lock.
pub fn is_locked(failure: &Failure) -> bool {
    failure.sqlstate == PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE
}

fn run<R>(
    body: impl FnOnce() -> R,
    keep: fn(&R) -> bool,
    catches: impl Fn(PgSqlErrorCode) -> bool,
) -> Result<R, Failure> {
    // SAFETY: a transaction is running. The memory context and resource owner are restored below.
    let (memory, owner) = unsafe {
        let before = (pg_sys::CurrentMemoryContext, pg_sys::CurrentResourceOwner);
        pg_sys::BeginInternalSubTransaction(std::ptr::null());
        pg_sys::MemoryContextSwitchTo(before.0);
        before
    };
    let had_timeout = awaits_statement_timeout();
    let result = capture::catch(|| {
        let value = body();
        if keep(&value) {
            // SAFETY: ends the subtransaction begun above. If a callback fails, as for an unreachable node, it stays open.
            unsafe { pg_sys::ReleaseCurrentSubTransaction() };
        }
        value
    });
    // SAFETY: ends the subtransaction begun above.
    unsafe {
        if !result.as_ref().is_ok_and(keep) {
            pg_sys::RollbackAndReleaseCurrentSubTransaction();
        }
        pg_sys::MemoryContextSwitchTo(memory);
        pg_sys::CurrentResourceOwner = owner;
    }
    // A rethrown error may be caught by a caller, so this subtransaction must end first.
    result.map_err(|caught| {
        let failure = caught.failure();
        if !catches(failure.sqlstate) {
            caught.rethrow();
        }
        // If both timeouts have expired, PostgreSQL reports the earlier one, and clears the other.
        if is_locked(&failure) && had_timeout && !awaits_statement_timeout() {
            ereport!(ERROR, PgSqlErrorCode::ERRCODE_QUERY_CANCELED, "canceling statement due to statement timeout");
        }
        failure
    })
}

/// Whether the statement's timer is running, or has expired without being reported yet.
fn awaits_statement_timeout() -> bool {
    unsafe extern "C-unwind" {
        fn get_timeout_active(timeout: c_int) -> bool;
        fn get_timeout_indicator(timeout: c_int, reset: bool) -> bool;
    }
    let timeout = TimeoutId::STATEMENT_TIMEOUT as c_int;
    // SAFETY: all three only read variables of this process.
    unsafe { pg_sys::StatementTimeout > 0 && (get_timeout_active(timeout) || get_timeout_indicator(timeout, false)) }
}

fn is_no_interrupt(sqlstate: PgSqlErrorCode) -> bool {
    ![PgSqlErrorCode::ERRCODE_QUERY_CANCELED, PgSqlErrorCode::ERRCODE_ADMIN_SHUTDOWN].contains(&sqlstate)
}
