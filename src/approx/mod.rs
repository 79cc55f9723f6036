//! Approximate aggregates: distinct counts, percentiles and samples, from mergeable states of a few kilobytes.
//!
//! [`distinct`] and [`digest`] are the sketches and their stored formats, free of PostgreSQL; the `*_sql.rs` files are the SQL functions.
//! [`call`] describes a call to the vectorized executor and to aggregate pushdown.

mod bytes;
pub mod call;
mod centroids;
pub mod digest;
mod digest_sql;
pub mod distinct;
mod distinct_sql;
mod estimator;
pub mod hashing;
mod percentile_sql;
mod reservoir;
mod sample;
