//! Keeps a table that becomes partitioned off the work lists of autovacuum, on servers that are built with assertions.
//!
//! A worker lists the tables once, and later reads each one's catalog row again without a lock. `extract_autovac_opts` asserts that the
//! relation is still an ordinary table. So a conversion ends the database's workers, and new ones exit until its transaction has ended.
//! Other servers just skip such a table, and their workers are left alone, because they may be hours into a VACUUM.

use crate::pg::LockMode;
use crate::pg::catalog::Catalog;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, process, session_settings};
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::callbacks::{self, Event};
use std::cell::Cell;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

thread_local! {
    /// Whether this worker has yet to check for conversions.
    static IS_STARTING: Cell<bool> = const { Cell::new(true) };
}

fn has_assertions() -> bool {
    session_settings::equals(c"debug_assertions", c"on")
}

/// Conversions hold it in a mode that does not conflict with itself. No relation has this OID.
fn conversion_lock() -> Lock {
    Lock::object(Catalog::Relation.oid(), Oid::INVALID)
}

pub fn register() {
    if has_assertions() {
        callbacks::register(at_transaction_event);
    }
}

// PRIVATE: [catalog] Relies on an autovacuum worker committing a transaction after it shows in `pg_stat_activity` and
// before it lists the tables.
// Check: `InitPostgres`, `do_autovacuum`, `extract_autovac_opts`.
/// A worker's first transaction is that of its login. It ends before the worker lists the tables, and after conversions can see it.
extern "C-unwind" fn at_transaction_event(event: Event) {
    if event == Event::PreCommit && IS_STARTING.replace(false) {
        exit_during_conversion();
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn exit_during_conversion() {
    if process::is_autovacuum_worker() && !conversion_lock().try_acquire(LockMode::Share) {
        process::terminate(server::my_pid());
    }
}

/// Call before a table changes its kind. Returns when no worker has a list that the transaction could outdate.
pub fn stop_workers() {
    if !has_assertions() {
        return;
    }
    conversion_lock().acquire(LockMode::RowExclusive);
    for worker in process::autovacuum_workers() {
        process::terminate(worker);
        while process::is_server_process(worker) {
            process::wait(POLL_INTERVAL);
        }
    }
}
