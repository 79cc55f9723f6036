//! PackedIndexScan: index and index-only scans of packed indexes (docs/internals/packed-indexes.md).
//!
//! ```text
//! Custom Scan (PackedIndexScan) on metrics
//!   Index Name: metrics_pkey
//!   Index Cond: (item = 7)
//! ```
//!
//! - [`planning`]: replaces PostgreSQL's scans in finished plans. [`node`]: executor callbacks.

pub(super) mod node;
pub mod planning;
