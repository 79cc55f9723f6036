//! Executes statements on distributed tables.
//!
//! - [`read`]: DistributedScan and row locks. A [`remote_query`] is all that it knows of the planner.
//! - [`write`]: DML and COPY.
//! - [`exchange`]: broadcasts and repartitions rows for joins and aggregates.
//! - [`newest_chunks`]: limits a query for the newest rows to few chunks. [`row_location`]: where a result row is stored.

pub mod exchange;
pub(super) mod newest_chunks;
pub mod read;
pub(super) mod remote_query;
pub(super) mod row_location;
pub mod write;
