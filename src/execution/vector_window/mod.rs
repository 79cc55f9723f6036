//! VectorWindow: computes the functions of one window over batches that arrive grouped by partition and sorted.
//!
//! ```text
//! SELECT rank() OVER (PARTITION BY customer ORDER BY total) FROM orders;
//!
//! Custom Scan (VectorWindow)
//!   Functions: rank() OVER (?)
//!   Partition Key: customer
//!   Order Key: total
//!   ->  Custom Scan (VectorSort)
//!         Partition Key: customer
//!         Sort Key: total
//!         ->  Custom Scan (ColumnarScan) on orders
//!               Columns: 2 of 5
//! ```
//!
//! It streams. Rows have positions in the input, [`frame`] computes each row's frame as a range of positions, and
//! the [`spool`] keeps only the batches that a frame can still reach.

mod aggregate;
mod arrangement;
mod compile;
mod exact_sum;
mod extreme;
mod float_sum;
mod frame;
mod function;
mod navigation;
pub(super) mod node;
mod numerics;
pub mod planning;
mod range;
mod ranking;
mod spool;
mod state;

pub use node::register;
