//! Background workers: the launcher, one maintenance worker per database, their registry, and the jobs they run.
//!
//! - [`slot`], [`registry`]: who runs, in shared memory.
//! - [`plan`], [`watch`]: decisions, free of PostgreSQL.
//! - [`launcher`], [`maintenance`], [`watcher`], [`process`]: the processes.
//! - [`jobs`]: what maintenance workers do, and [`needs`], when they are needed; subsystems register both.
//! - [`detached`]: the parts of jobs that wait for external services.
//! - [`services`]: long-running workers of subsystems, such as the one that talks to S3.
//! - [`hold`]: for commands that need a database without a worker.

mod clock;
pub mod detached;
mod entry;
mod health;
pub mod hold;
pub mod jobs;
mod launcher;
mod maintenance;
pub mod mover_xids;
pub mod needs;
mod plan;
mod process;
pub mod registry;
pub mod services;
pub mod settings;
mod slot;
mod sql;
mod watch;
mod watcher;
pub mod xid_history;

pub use crate::pg::server::utility::may_claim as may_need_database_alone;
pub use clock::now;
pub use hold::hold_for_statement;
pub use maintenance::KIND as MAINTENANCE_KIND;

use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::server::{self, shmem};
use pgrx::callbacks::{PgXactCallbackEvent, register_xact_callback};
use pgrx::prelude::*;
use slot::View;
use std::ffi::CStr;

/// Name of the extension.
pub const EXTENSION: &CStr = c"orochi";
/// `backend_type` of the processes that run user jobs and policies; `jobs/schema.sql` looks for it.
pub const JOB_KIND: &str = "orochi job";

/// Has the launcher started with the server, and reports on workers. Call once, in `_PG_init`.
pub fn init() {
    clock::init();
    // pg_upgrade's server must not be written to.
    if server::preloading() && !server::binary_upgrade() {
        launcher::register();
    }
    shmem::register(&registry::AREA);
    shmem::register(&registry::LOCK);
    shmem::register(&detached::QUEUE);
    shmem::register(&mover_xids::AREA);
    shmem::register(&xid_history::AREA);
    crate::monitor::health::register(health::check);
    crate::monitor::metrics::register(health::measure);
}

/// Notifies the database's worker of a transaction that was just committed or prepared, and starts the worker if it
/// rests. Otherwise this costs a few reads of shared memory.
pub fn ask() {
    let Some(registry) = registry::get().filter(|_| !process::is_worker()) else { return };
    if registry.ask(server::database::current().to_u32()) {
        registry.wake_launcher();
        // Where all workers rest, nobody else watches the launcher.
        watcher::poll(registry, now(), |view| view.slot == registry::LAUNCHER);
    }
}

/// The same when the current transaction is committed.
pub fn ask_at_commit() {
    register_xact_callback(PgXactCallbackEvent::Commit, ask);
}

/// Has the workers of all databases check for work, after a change that affects the whole server.
pub fn ask_all() {
    registry::get().into_iter().for_each(registry::Registry::ask_all);
}

/// A command could not get its way with a worker.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The worker is still there.
    #[error("background worker of database with OID {database} did not stop")]
    NotStopped { database: u32, pid: i32 },
    /// All slots for suspending workers are in use.
    #[error("too many sessions are suspending background workers")]
    TooManyHolds,
}

impl WorkerError {
    /// Raises the error.
    pub fn raise(self) -> ! {
        let report = match &self {
            Self::NotStopped { pid, .. } => {
                ErrorReport::new(PgSqlErrorCode::ERRCODE_OBJECT_IN_USE, self.to_string(), "orochi")
                    .set_detail(format!("The process with PID {pid} is not responding."))
                    .set_hint("Check orochi.workers(), then retry.")
            }
            Self::TooManyHolds => {
                ErrorReport::new(PgSqlErrorCode::ERRCODE_CONFIGURATION_LIMIT_EXCEEDED, self.to_string(), "orochi")
                    .set_hint("Retry when concurrent database commands have finished.")
            }
        };
        report.report(PgLogLevel::ERROR);
        unreachable!("an ERROR report returned")
    }
}

/// A worker's name for messages.
pub fn describe(view: &View) -> String {
    match view.slot {
        registry::LAUNCHER => "orochi launcher".to_owned(),
        registry::DETACHED => detached::KIND.to_owned(),
        registry::SLOTS.. => services::of(view).map_or_else(String::new, |service| service.process.to_owned()),
        _ => format!("orochi maintenance worker of database with OID {}", view.database),
    }
}

/// What the launcher hands to a maintenance worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Argument {
    slot: usize,
    generation: u32,
}

impl Argument {
    fn pack(self) -> u64 {
        u64::from(self.generation) << 32 | self.slot as u64
    }

    fn unpack(packed: u64) -> Self {
        Self { slot: (packed & u64::from(u32::MAX)) as usize, generation: (packed >> 32) as u32 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_survive_packing() {
        let argument = Argument { slot: 63, generation: u32::MAX };
        assert_eq!(Argument::unpack(argument.pack()), argument);
    }
}
