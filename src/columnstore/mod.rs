//! The columnstore index, and the vectorized scan of heap tables. docs/internals/columnstore.md explains the protocol.
//!
//! The index caches *segments* of a heap, 1,024 blocks each, as stripes. A scan takes a block's rows from the stripe if the
//! block is all-visible and *current*, and from the heap otherwise.
//!
//! - [`directory`], [`block_set`], [`space`]: the pages of the index. [`segment`]: the state of one segment.
//! - [`am`], [`build`], [`statements`]: index callbacks and DDL. [`refresh`]: copies a segment, within a [`budget`].
//! - [`scan`], [`heap_rows`]: reading.
//! - [`listing`], [`maintenance`], [`payback`], [`backoff`], [`vacuum_worker`]: background refreshes.
//! - [`coverage`], [`health`], [`check`], [`sql`]: inspection.

pub mod am;
mod backoff;
mod block_set;
mod budget;
mod build;
mod check;
pub mod coverage;
mod directory;
mod health;
pub mod heap_rows;
mod listing;
mod maintenance;
mod pause;
mod payback;
mod refresh;
pub mod scan;
pub mod segment;
pub mod settings;
mod space;
mod sql;
pub mod statements;
mod vacuum_worker;

/// Registers the maintenance job and the health check.
pub fn init() {
    maintenance::register();
    crate::pg::server::shmem::register(&vacuum_worker::IS_RUNNING);
    crate::monitor::health::register(health::check);
}
