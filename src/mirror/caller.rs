//! Ties a verification or cutover to its caller, so that an abandoned one frees the source in any phase.
//!
//! The worker announces the request that it serves with an advisory lock. Each poll of that request sends a keepalive to the worker's
//! [`watchdog`], and withdrawing it cancels the work at once.

use super::catalog::Mirror;
use super::{errors, worker};
use crate::pg::LockMode;
use crate::pg::error::report::Report;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, process, watchdog};
use crate::pg::storage::locks::Lock;
use std::time::Duration;

const LOCK_CLASS: u16 = 78;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn lock(request: i64) -> Lock {
    Lock::advisory(LOCK_CLASS).with_key(Oid::from(request as u32))
}

/// Runs `work`, and cancels it when the caller stops polling. No transaction may be open.
pub fn while_present(request: i64, work: impl FnOnce()) -> Result<(), Box<Report>> {
    server::transaction(|| lock(request).acquire_for_session(LockMode::Exclusive));
    watchdog::arm();
    let outcome = errors::attempt(work);
    lock(request).try_release(LockMode::Exclusive, true);
    watchdog::disarm();
    outcome
}

/// Waits for the caller's next poll. Only within [`while_present`], which limits the wait.
pub fn await_poll() {
    watchdog::take_keepalive();
    while !watchdog::take_keepalive() {
        process::wait(POLL_INTERVAL);
    }
}

/// The PID of the mirror's worker, if it is serving this request.
pub fn serving_worker(mirror: &Mirror, request: i64) -> Option<i32> {
    let is_worker = |pid: &i32| process::background_worker_kind(*pid).as_deref() == Some(worker::KIND);
    // `is_held_by_others` would miss the worker between two transactions.
    let is_served =
        lock(request).try_acquire(LockMode::Share).then(|| lock(request).release(LockMode::Share)).is_none();
    mirror.pid.filter(|pid| is_served && is_worker(pid))
}
