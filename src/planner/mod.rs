//! What PostgreSQL's planner is told of columnar tables: statistics of columns that were never analyzed, sizes of joins, and joins in the
//! place of correlated subqueries; and what statements for one partition of several cost.

pub mod join_sizes;
pub mod joined_subqueries;
pub mod one_partition;
pub mod settings;
pub mod statistics;
