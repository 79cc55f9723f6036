//! Distributed and reference tables: creation and DDL propagation.
//!
//! - [`key`]: the distribution column. [`group`]: co-location groups. [`value`]: the shard of a value.
//! - [`convert`]: in-place distribution. [`shard`]: shard creation. [`obstacles`], [`column_types`]: unsupported features.
//!   [`undistribute`], [`gather`]: conversion to a local table.
//! - [`reference`], [`single_shard`], [`unsharded`], [`partitions`], [`hypertable`]: the other kinds of table. [`new_tables`]:
//!   distribution at CREATE TABLE.
//! - [`pending_keys`], [`dependents`]: foreign keys, views and functions of a converted table. [`waiting`]: local
//!   tables that reference distributed ones.
//! - [`elsewhere`], [`relocation`]: create and load a table on other nodes, with DDL from [`table_ddl`] and [`attachments`].
//! - [`sequences`]: interleaved sequences. [`sequence_statements`], [`setval`]: changes to them.
//!   [`sequence_placement`], [`sequence_parking`]: single-counter sequences.
//! - [`ddl_propagation`]: transactional DDL on all nodes, for tables ([`statements`], [`named`]), [`views`] and other
//!   [`objects`]. [`classification`] says which statements are propagated, and [`shared_object`] which objects others have.
//!   [`repeated`]: statements that come through `run_on_nodes` too. [`grantors`]: chained privileges on a copy.
//!   [`cascade`]: the tables that a drop can reach.
//! - [`adapt`]: propagated DDL on the receiving node. [`added`]: defaults of new columns. [`generated_names`]: implicit
//!   names.
//! - [`alter_table`], [`alter_index`], [`drop_index`], [`foreign_keys`], [`only`], [`storage`]: DDL that partitioned
//!   tables handle differently; also [`identity_columns`]. [`inherited_expressions`]: ATTACH.
//! - [`error_names`], [`trigger_names`], [`introspection`]: keep shards out of errors, triggers and the catalog queries of migration tools.
//! - [`extension_tables`]: reference tables that belong to an extension.
//! - [`local_use`]: inheritance, which would see one node only. [`replication`]: publications and subscriptions.
//! - [`others`]: propagation of function calls from other subsystems. [`maintenance`], [`indexes`]: non-transactional
//!   statements.
//! - [`dump`]: pg_dump support. [`database`]: protects the database's name.
//! - [`schema_sync`], [`definitions`]: the schema copy to a joining node. [`sql`], [`status`]: SQL functions.
//!   [`health`]: the health check.

pub mod adapt;
mod added;
mod alter_index;
pub mod alter_table;
mod attachments;
pub mod canonical;
mod cascade;
pub mod classification;
mod column_types;
mod convert;
mod database;
mod ddl_propagation;
mod definitions;
mod dependents;
pub mod drop_index;
pub mod dump;
mod elsewhere;
pub mod error_names;
mod extension_tables;
mod foreign_keys;
mod gather;
mod generated_names;
mod grantors;
mod group;
mod health;
mod hypertable;
mod identity_columns;
pub mod indexes;
mod inherited_expressions;
pub mod introspection;
mod key;
mod local_use;
mod maintenance;
mod named;
mod new_tables;
mod objects;
mod obstacles;
pub mod only;
pub mod others;
pub mod partitions;
mod pending_keys;
mod reference;
pub mod relocation;
pub mod repeated;
pub mod replication;
mod retyped;
mod schema_sync;
pub mod sequence_parking;
pub mod sequence_placement;
mod sequence_statements;
mod sequences;
mod setval;
mod shard;
mod shared_object;
pub mod single_shard;
mod sql;
pub mod statements;
mod status;
pub mod storage;
mod table_ddl;
pub mod trigger_names;
mod undistribute;
pub mod unsharded;
mod value;
mod views;
mod waiting;

use crate::partitioning::obstacles::Aim;

pub use ddl_propagation::{AllNodes, here, is_here, while_set};
pub use schema_sync::write_pause;

/// Registers the health check, and what happens to tables when servers come and go. Once, in `_PG_init`.
pub fn register() {
    schema_sync::register();
    crate::columnar::share_options(crate::columnar::Sharing { before: others::take_turn, after: others::share_labels });
    crate::monitor::health::register(health::check);
    new_tables::register();
    replication::register();
    sequences::register();
    error_names::register();
}

/// The `search_path` of statements that name every schema.
const SYSTEM: &str = "pg_catalog, pg_temp";

const AIM: Aim = Aim { table: "a distributed table", column: "the distribution column" };
