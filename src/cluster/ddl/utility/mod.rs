//! Utility statements on a cluster. [`classification`] says which are propagated, and [`shared_object`] which objects other nodes have.
//!
//! - [`statements`], [`views`], [`objects`]: transactional DDL. [`maintenance`], [`indexes`]: statements that commit by themselves.
//! - [`adapt`], [`added_columns`], [`generated_names`], [`alter_type`]: make a statement have the same effect on each node.
//! - [`alter_table`], [`alter_index`], [`drop_index`], [`foreign_keys`], [`identity_columns`], [`only`], [`storage`]: DDL that partitioned tables handle differently.
//! - [`database`], [`local_use`]: refuse DDL that would expose one node's part of a table.

pub mod adapt;
pub mod added_columns;
pub mod alter_index;
pub mod alter_table;
pub mod alter_type;
pub mod cascade;
pub mod classification;
pub mod database;
pub mod drop_index;
pub mod foreign_keys;
pub mod generated_names;
pub mod identity_columns;
pub mod indexes;
pub mod inherited_expressions;
pub mod local_use;
pub mod maintenance;
pub mod named;
pub mod objects;
pub mod only;
pub mod repeated;
pub mod shared_object;
pub mod statements;
pub mod storage;
pub mod views;
