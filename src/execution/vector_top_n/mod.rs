//! VectorTopN: vectorized ORDER BY ... LIMIT.
//!
//! ```text
//! SELECT * FROM orders ORDER BY total DESC LIMIT 10;
//!
//! Limit
//!   ->  Custom Scan (VectorTopN)
//!         Sort Key: total DESC
//!         First Rows: 10
//!         ->  Custom Scan (ColumnarScan) on orders
//!               Columns: 5 of 5
//! ```
//!
//! Only the sort keys of each batch are evaluated. Other columns are materialized late, for rows that enter the top N.
//! Once N rows are held, the last one is pushed down to the scan as a bound.

mod candidates;
mod compile;
mod explain;
mod node;
mod passes;
mod plan;
pub mod planning;
mod rows;
mod sorted_rows;
mod sorter;
mod state;

pub use node::register;
