//! Conversions between local and distributed tables.
//!
//! - [`distribute`], [`shard`]: in-place distribution. [`remote_table`]: the table on other nodes. [`undistribute`], [`gather`]: the way back.
//! - [`reference`], [`single_shard`], [`hypertable`], [`extension_tables`]: the other kinds of table. [`new_tables`]: distribution at CREATE TABLE.
//! - [`concurrent`]: the catalog changes of a concurrent distribution. [`linked_tables`]: the tables that it takes.
//! - [`obstacles`], [`column_types`]: unsupported features.
//! - [`pending_keys`], [`waiting`], [`dependents`]: foreign keys, views and functions of a converted table.

pub(super) mod column_types;
pub(in crate::cluster) mod concurrent;
pub(super) mod dependents;
pub(super) mod distribute;
pub(super) mod extension_tables;
mod gather;
pub(super) mod hypertable;
pub(in crate::cluster) mod linked_tables;
pub(in crate::cluster) mod new_tables;
pub(super) mod obstacles;
pub(super) mod pending_keys;
pub(super) mod reference;
pub(super) mod remote_table;
pub(super) mod shard;
pub mod single_shard;
pub(super) mod undistribute;
pub(super) mod waiting;
