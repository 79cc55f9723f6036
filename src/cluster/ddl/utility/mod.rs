//! Utility statements on a cluster. [`classification`] says which are propagated, and [`shared_object`] which objects other nodes have.
//!
//! - [`statements`], [`views`], [`objects`]: transactional DDL. [`maintenance`], [`indexes`]: statements that commit by themselves.
//! - [`adapt`], [`added_columns`], [`generated_names`], [`alter_type`]: make a statement have the same effect on each node.
//! - [`alter_table`], [`alter_index`], [`drop_index`], [`foreign_keys`], [`identity_columns`], [`only`], [`storage`]: DDL that partitioned tables handle differently.
//! - [`database`], [`local_use`]: refuse DDL that would expose one node's part of a table.
//! - [`other_nodes`], [`tablespaces`]: refuse local DDL that conflicts with what other servers have.

pub mod adapt;
pub(super) mod added_columns;
mod alter_index;
pub mod alter_table;
mod alter_type;
mod cascade;
pub mod classification;
mod database;
pub mod drop_index;
mod foreign_keys;
mod generated_names;
mod identity_columns;
pub mod indexes;
mod inherited_expressions;
mod local_use;
pub(in crate::cluster) mod maintenance;
pub(in crate::cluster) mod named;
mod objects;
pub mod only;
mod other_nodes;
pub mod repeated;
pub(super) mod shared_object;
pub mod statements;
pub mod storage;
mod tablespaces;
pub(super) mod views;
