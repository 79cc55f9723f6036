//! ColumnarScan: reads the columns that a query needs, and leaves out what zone maps rule out.
//!
//! - [`planning`], [`estimate`], [`alternatives`]: its paths. [`node`], [`parallel`], [`explain`]: its life.
//! - [`predicate`], [`zone_filter`]: what is read. [`summary`]: what metadata answers alone.
//! - [`cold_cost`], [`chunk_prefetch`]: planning and prefetching for cold chunks.
//! - [`batches`]: its rows for nodes of ours.
//! - [`lineage`], [`runtime_filter`]: what nodes above tell it to leave out.

mod alternatives;
mod batches;
mod chunk_prefetch;
mod cold_cost;
pub mod estimate;
mod explain;
pub mod fetches;
pub mod lineage;
pub mod node;
mod parallel;
pub mod planning;
mod predicate;
pub mod runtime_filter;
pub mod summary;
pub mod zone_filter;
