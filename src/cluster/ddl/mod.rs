//! Distributed and reference tables: creation and DDL propagation.
//!
//! - [`key`]: the distribution column. [`group`]: co-location groups. [`value`]: the shard of a value.
//! - [`conversion`]: from local to distributed and back. [`partitions`], [`unsharded`]: other layouts.
//! - [`utility`]: utility statements, which [`ddl_propagation`] runs on all nodes. [`call_propagation`]: the same for function calls.
//! - [`table_locks`]: takes their locks on all nodes at once.
//! - [`recreate`]: deparses objects. [`schema_sync`]: copies them to a joining node.
//! - [`replication`], [`dump`], [`shard_hiding`]: make the nodes look like one server to these features.
//! - [`sql`], [`status`], [`health`]: SQL functions and the health check.

pub mod call_propagation;
pub mod conversion;
pub(super) mod ddl_propagation;
pub mod dump;
pub(super) mod group;
mod health;
pub(super) mod key;
pub mod part_schema;
pub mod partitions;
pub mod recreate;
pub(super) mod replication;
mod schema_sync;
pub mod shard_hiding;
mod sql;
mod status;
pub mod table_locks;
pub mod unsharded;
pub mod utility;
mod value;

use super::sequences;
use crate::partitioning::obstacles::ConversionTarget;

pub use ddl_propagation::{AllNodes, here, is_here};
pub use schema_sync::write_pause;

/// Registers the health check, and what happens to tables when servers come and go. Once, in `_PG_init`.
pub fn register() {
    schema_sync::register();
    crate::columnar::share_options(crate::columnar::Sharing {
        before: call_propagation::lock_ddl,
        after: call_propagation::share_labels,
    });
    crate::monitor::health::register(health::check);
    conversion::new_tables::register();
    replication::register();
    sequences::ddl::register();
}

/// The `search_path` of statements that name every schema.
pub(super) const SYSTEM: &str = "pg_catalog, pg_temp";

const TARGET: ConversionTarget = ConversionTarget { table: "a distributed table", column: "the distribution column" };
