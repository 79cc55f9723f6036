//! Hypertables: tables partitioned by time, whose partitions, called chunks, come into being when the first row for them does.
//! docs/guides/hypertables.md describes them.
//!
//! - [`interval`], [`span`]: arithmetic on time, free of PostgreSQL.
//! - [`key`], [`definition`]: the time column, and what a hypertable says about its chunks.
//! - [`chunk`], [`created`], [`chunk_requests`]: making chunks, when that was, and which are wanted.
//! - [`by_age`], [`moment`]: listing and dropping them. [`compress`]: making them columnar.
//! - [`guard`]: sees to it that rows of a running statement find theirs.
//! - [`copy`] is COPY.
//! - [`next_chunk`]: chunks that are made before rows come for them. [`now`], [`earliest`]: conditions that depend on the time of the query.
//! - [`convert`]: making a table a hypertable, with `partitioning`.
//! - [`continuous`]: continuous aggregates.
//! - [`length`], [`sql`]: functions.

mod by_age;
mod chunk;
pub mod chunk_requests;
mod compress;
pub mod continuous;
mod convert;
pub mod copy;
mod created;
mod definition;
mod earliest;
pub mod guard;
pub mod interval;
pub mod key;
mod length;
mod moment;
mod next_chunk;
pub mod now;
pub mod settings;
pub mod span;
mod sql;

/// Registers what every process needs. Once, in `_PG_init`.
pub fn init() {
    crate::pg::server::shmem::register(&chunk_requests::AREA);
    definition::register();
    continuous::register();
    guard::register();
    next_chunk::register();
}
