//! Conversions between local and distributed tables.
//!
//! - [`distribute`], [`shard`]: in-place distribution. [`remote_table`]: the table on other nodes. [`undistribute`], [`gather`]: the way back.
//! - [`reference`], [`single_shard`], [`hypertable`], [`extension_tables`]: the other kinds of table. [`new_tables`]: distribution at CREATE TABLE.
//! - [`concurrent`]: the catalog changes of a concurrent distribution. [`linked_tables`]: the tables that it takes.
//! - [`obstacles`], [`column_types`]: unsupported features.
//! - [`pending_keys`], [`waiting`], [`dependents`]: foreign keys, views and functions of a converted table.

pub mod column_types;
pub mod concurrent;
pub mod dependents;
pub mod distribute;
pub mod extension_tables;
pub mod gather;
pub mod hypertable;
pub mod linked_tables;
pub mod new_tables;
pub mod obstacles;
pub mod pending_keys;
pub mod reference;
pub mod remote_table;
pub mod shard;
pub mod single_shard;
pub mod undistribute;
pub mod waiting;
