//! ColumnarScan: column projection and zone map pruning.
//!
//! ```text
//! SELECT total FROM orders WHERE id < 100;
//!
//! Custom Scan (ColumnarScan) on orders
//!   Filter: (id < 100)
//!   Columns: 2 of 5
//!   Zone-Map Filter: (id < 100)
//! ```
//!
//! Stripes and vectors are skipped if their zone maps or Bloom filters rule out the predicates. The others are filtered a vector at a time,
//! and only the columns that the query uses are decoded. Rows of the row store are read between the stripes.
//!
//! The same node scans heaps, as HeapScan, and heaps with a columnstore index, as ColumnstoreScan.
//!
//! - [`planning`], [`heap_planning`], [`estimate`], [`alternatives`]: planner paths.
//! - [`node`], [`parallel`], [`explain`]: executor callbacks. [`source`]: the open scan of either kind of table.
//! - [`predicate`], [`zone_filter`], [`field_zones`]: predicate pushdown. [`summary`]: metadata-only results.
//! - [`cold_cost`], [`chunk_prefetch`]: planning and prefetching for cold chunks.
//! - [`chunk_group`]: one scan of several chunks.
//! - [`batches`]: output to vectorized nodes.
//! - [`lineage`], [`runtime_filter`], [`extremes`]: runtime filters from parent nodes.

pub mod alternatives;
mod batches;
mod chunk_group;
mod chunk_prefetch;
mod cold_cost;
pub mod estimate;
pub(super) mod explain;
pub(super) mod extremes;
pub mod fetches;
mod field_zones;
mod heap_eligibility;
pub mod heap_planning;
pub mod lineage;
pub(super) mod node;
mod parallel;
pub mod planning;
mod predicate;
mod prefilter;
pub(super) mod runtime_filter;
mod source;
mod stored_form;
pub(super) mod summary;
pub mod zone_filter;

pub use predicate::calls_user_functions;
