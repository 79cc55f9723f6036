//! User-defined jobs: procedures that run in the background on a schedule, with their owner's privileges
//! (docs/guides/jobs.md).
//!
//! - [`sql`]: functions that add, alter and delete jobs. `schema.sql` has the catalog and the scheduling rules.
//! - [`scheduler`]: starts due jobs from the database's maintenance worker.
//! - [`process`]: the job worker.
//! - `policies.sql`, [`refresh_policy`]: built-in policies. [`integer_now`]: the current time for integer time columns.
//! - [`dump`]: dump and restore. [`owners`]: role DDL. [`renames`]: function renames.
//! - [`copies`]: the policies of distributed hypertables. [`transfer`]: moving a job to another node. [`remote`]: the jobs of other nodes.

mod copies;
mod dump;
mod health;
mod integer_now;
mod next_visit;
mod owners;
mod process;
mod refresh_policy;
mod remote;
mod renames;
mod scheduler;
pub mod settings;
mod sql;
mod transfer;

use crate::cluster::session::hosted;
use crate::partitioning::parts::{self, Attachment};
use crate::pg::catalog::roles;
use crate::pg::server;

/// Registers the scheduler and the health checks for jobs. Once, in `_PG_init`.
pub fn init() {
    scheduler::register();
    parts::register(Attachment {
        follow: renames::follow,
        around_conversion: copies::around_conversion,
        ownership: Some(owners::OWNERSHIP),
        ..Attachment::DEFAULT
    });
    crate::workers::needs::register(next_visit::next);
    crate::monitor::health::register(|rows| hosted::locally(|| health::check(rows)));
}

/// Runs `body` with privileges on the job tables. Views show only this node's jobs.
fn as_catalog_owner<R>(body: impl FnOnce() -> R) -> R {
    server::as_user(roles::BOOTSTRAP_SUPERUSER, || hosted::locally(body))
}
