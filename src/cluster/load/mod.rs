//! Where the cluster's load is: statistics of statements, shards and tenants (docs/internals/load-statistics.md).
//!
//! Each server counts the work on its own shards. A tenant is a value of a distribution column.
//!
//! - Counting: [`tracking`] measures queries with the [`clock`], and records those that [`sampling`] selects.
//!   [`key`] and [`inserted_key`] find their tenant.
//! - Shared memory: [`store`], with the [`heavy_hitters`] that decide what it keeps, and the [`window`] of each entry.
//! - Reading: [`gather`] asks all servers. [`shards`], [`tenants`] and [`statements`] combine their answers, for the views in [`sql`].
//! - [`tables`]: the distributed tables and the reader's privileges. [`statement_text`]: compares and redacts SQL.

pub(super) mod clock;
mod gather;
mod heavy_hitters;
mod inserted_key;
pub mod key;
mod sampling;
mod settings;
pub mod shards;
mod sql;
mod statement_text;
pub mod statements;
mod store;
mod tables;
pub mod tenants;
pub mod tracking;
mod window;

pub use gather::Gathered;

/// Once, in `_PG_init`.
pub fn register() {
    settings::define();
    crate::pg::server::shmem::register(&store::MEMORY);
}
