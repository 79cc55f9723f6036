//! Tables that are distributed over the nodes, or whole on each.
//!
//! - [`key`]: the column by whose hash rows are told apart. [`group`]: with which other tables a table lies together.
//! - [`convert`]: making a table a distributed one, in place; [`shard`]: its partitions; [`obstacles`]: what it cannot have on a cluster.
//! - [`single_shard`], [`partitions`], [`hypertable`]: tables without a distribution column, partitioned tables, and existing hypertables. [`new_tables`]: those distributed by CREATE TABLE.
//! - [`pending_keys`], [`dependents`]: the foreign keys, views and functions of a table that is converted.
//! - [`sequences`]: interleaved copies of sequences. [`elsewhere`], [`rows`]: making it on the other nodes, by the statements that [`table_ddl`] writes. [`reference`]: tables that are whole on each.
//! - [`ddl_propagation`]: what all nodes do in one transaction. [`statements`]: what users do to tables of a cluster; [`named`]: which those are.
//! - [`objects`], [`views`]: what users do to that which tables use, and what uses them. [`adapt`]: users' statements on the other nodes; [`added`]: the columns that they add; [`generated_names`]: the names that they leave out.
//! - [`alter_table`], [`alter_index`], [`drop_index`], [`foreign_keys`], [`only`], [`storage`]: DDL that partitioned tables handle differently. [`sequence_statements`], [`setval`]: changes to shared sequences.
//! - [`error_names`], [`introspection`]: keep shards out of errors and out of the catalog queries of migration tools.
//! - [`local_use`]: inheritance and publications, which would see one node only.
//! - [`others`]: what functions of other parts have all nodes do.
//! - [`maintenance`], [`indexes`]: statements that each node executes in transactions of its own. [`dump`]: what pg_dump is told. [`database`]: its name.
//! - [`undistribute`]: the way back. [`value`]: where a value lies. [`waiting`]: tables of one node that refer to distributed ones.
//! - [`schema_sync`], [`definitions`]: what a node learns when it joins. [`sql`], [`status`]: functions. [`health`]: the health check.

mod adapt;
mod added;
mod alter_index;
pub mod alter_table;
mod convert;
mod database;
mod ddl_propagation;
mod definitions;
mod dependents;
pub mod drop_index;
pub mod dump;
mod elsewhere;
pub mod error_names;
mod foreign_keys;
mod generated_names;
mod group;
mod health;
mod hypertable;
pub mod indexes;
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
mod retyped;
mod rows;
mod schema_sync;
mod sequence_statements;
mod sequences;
pub mod setval;
mod shard;
pub mod single_shard;
mod sql;
pub mod statements;
mod status;
mod storage;
mod table_ddl;
mod undistribute;
mod value;
mod views;
mod waiting;

use crate::partitioning::obstacles::Aim;

pub use convert::set_conversion_hook;
pub use ddl_propagation::{AllNodes, here, is_here, while_set};
pub use schema_sync::write_pause;

/// Registers the health check, and what happens to tables when servers come and go. Once, in `_PG_init`.
pub fn register() {
    schema_sync::register();
    crate::columnar::share_options(crate::columnar::Sharing { before: others::take_turn, after: others::share_labels });
    crate::monitor::health::register(health::check);
    new_tables::register();
    sequences::register();
    error_names::register();
}

/// The `search_path` of statements that name every schema.
const SYSTEM: &str = "pg_catalog, pg_temp";

const AIM: Aim = Aim { table: "a distributed table", column: "the distribution column" };
