//! Catalog changes that PostgreSQL has no command for.
//!
//! - [`repartition`] makes a table partitioned, while a [`stand_in`] holds its rows. [`autovacuum`] must not run meanwhile.
//! - [`attach`] adds a partition without locking referenced tables. [`partition_index`]: concurrent builds.

pub mod attach;
pub(super) mod autovacuum;
pub mod partition_index;
pub mod repartition;
pub mod stand_in;
