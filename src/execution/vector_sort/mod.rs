//! VectorSort: sorts batches, for ORDER BY, DISTINCT ON and window functions.
//!
//! ```text
//! SELECT id FROM orders ORDER BY total;
//!
//! Custom Scan (VectorSort)
//!   Sort Key: total
//!   ->  Custom Scan (ColumnarScan) on orders
//!         Columns: 2 of 5
//! ```
//!
//! Rows pass up to three stages: top-k pruning, hash partitioning ([`buckets`], with an [`exchange`] between parallel
//! processes), and the external merge sort of each bucket ([`sorter`]). [`operator`], [`path`] and [`storage`] are
//! shared with VectorWindow.

mod buckets;
pub(super) mod comparator;
mod exchange;
pub(super) mod keys;
pub(super) mod node;
pub(super) mod operator;
pub(super) mod path;
pub(super) mod plan;
pub mod planning;
mod sorter;
mod state;
pub(super) mod storage;

pub use node::register;
