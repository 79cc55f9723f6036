//! VectorJoin: a vectorized hash join.
//!
//! ```text
//! SELECT name, total FROM orders o JOIN customers c ON c.id = o.customer;
//!
//! Custom Scan (VectorJoin)
//!   Join Type: Inner
//!   Hash Cond: o.customer = c.id
//!   ->  Custom Scan (ColumnarScan) on orders o
//!         Columns: 2 of 5
//!   ->  Custom Scan (ColumnarScan) on customers c
//!         Columns: 2 of 2
//! ```
//!
//! The build side is materialized as columns with a chained hash table (see [`Table`](orochi_kernels::join::Table)), and the
//! probe side is streamed in batches. [`JoinKind`](plan::JoinKind) is the join type. If the build side exceeds the memory limit,
//! both sides are hash-partitioned into temporary files and joined one partition at a time.
//!
//! L. D. Shapiro: Join Processing in Database Systems with Large Main Memories. TODS 11 (3), 1986 (the hybrid and Grace hash joins).

mod build;
mod clauses;
mod compile;
mod explain;
mod fallback;
mod key_filters;
pub(super) mod node;
mod ordinals;
mod output;
mod pairs;
mod parallel;
mod partition_file;
pub(super) mod plan;
pub mod planning;
mod probe;
mod ranges;
pub mod robustness;
mod semi_keys;
mod spill;
mod state;
mod toast;

pub use node::register;
pub(super) use plan::Columns;
