//! Hypertables: tables partitioned by time into chunks, which are created on first insert (docs/guides/hypertables.md).
//!
//! - [`interval`], [`span`]: time arithmetic, independent of PostgreSQL.
//! - [`key`], [`cuid`], [`definition`], [`default_interval`]: the time column and hypertable metadata.
//! - [`chunk`], [`created`], [`chunk_requests`]: chunk creation, creation times and pending requests.
//! - [`by_age`], [`time_argument`]: listing and dropping chunks. [`compress`], [`access_method`]: compression.
//! - [`merge`]: merging small chunks.
//! - [`horizon`]: what retention has dropped from the target of a mirror.
//! - [`guard`], [`copy`]: on-demand chunk creation in DML and COPY.
//! - [`next_chunk`]: chunk pre-creation. [`now`], [`earliest`]: plan-time pruning with `now()`.
//! - [`scans`]: one scan for many chunks.
//! - [`stale_plans`]: replanning for chunks that are newer than a plan.
//! - [`convert`]: converting a table to a hypertable, with `partitioning`.
//! - [`continuous`]: continuous aggregates.
//! - [`interval_argument`], [`sql`]: SQL functions.

mod access_method;
mod by_age;
mod chunk;
mod chunk_requests;
mod compress;
pub mod continuous;
mod convert;
pub mod copy;
mod created;
mod cuid;
mod default_interval;
mod definition;
mod earliest;
pub mod guard;
pub mod horizon;
pub mod interval;
mod interval_argument;
pub mod key;
mod merge;
mod next_chunk;
pub mod now;
pub mod scans;
pub mod settings;
mod span;
mod sql;
pub mod stale_plans;
mod time_argument;

pub use compress::pack_indexes;

use crate::partitioning::parts::{self, Attachment};

/// Registers what every process needs. Once, in `_PG_init`.
pub fn init() {
    crate::pg::server::shmem::register(&chunk_requests::AREA);
    definition::register();
    parts::register(Attachment {
        follow: access_method::follow,
        around_conversion: default_interval::around_conversion,
        ..Attachment::DEFAULT
    });
    continuous::register();
    guard::register();
    scans::ordered::register();
    next_chunk::register();
}
