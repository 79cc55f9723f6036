//! Jobs that users add: procedures that run in the background by a schedule, with the rights of their owner. docs/guides/jobs.md describes them.
//!
//! - [`sql`]: functions that add, change and remove them; `schema.sql` has their tables, and decides when one is due.
//! - [`scheduler`]: what the maintenance worker of a database does for them.
//! - [`process`]: the process of a run.
//! - [`present`]: what policies on numbers go by; `policies.sql` has the rest of them. [`refresh_policy`]: that of continuous aggregates.
//! - [`dump`]: jobs in dumps. [`owners`]: statements on roles. [`renames`]: statements that change names of functions.

mod dump;
mod health;
mod need;
pub mod owners;
mod present;
mod process;
mod refresh_policy;
pub mod renames;
mod scheduler;
pub mod settings;
mod sql;

use crate::pg::server;
use pgrx::pg_sys;

/// Registers the scheduler, and what health() says of jobs. Once, in `_PG_init`.
pub fn init() {
    scheduler::register();
    crate::workers::needs::register(need::next);
    crate::monitor::health::register(health::check);
}

/// Runs `body` with the rights to read and write the tables of jobs.
fn as_keeper<R>(body: impl FnOnce() -> R) -> R {
    server::as_user(pg_sys::Oid::from(pg_sys::BOOTSTRAP_SUPERUSERID), body)
}
