//! Vectorized query execution over columnar tables.
//!
//! - [`custom_node`], [`batch_node`], [`batch_path`]: shared node code, the batch interface, and its planner paths.
//! - [`callbacks`], [`custom_path`]: turn PostgreSQL's callbacks into safe methods. [`contexts`], [`slot_rows`]: memory and row output.
//! - [`batch_source`], [`append_input`]: batch input. [`batch_output`]: the filter and projection above it. [`batch_sink`]: batch output into tables and to the client. [`explain_fallback`]: reasons for falling back to rows.
//! - [`columnar_scan`], [`packed_scan`], [`vector_join`], [`vector_aggregate`], [`vector_sort`], [`vector_top_n`], [`vector_window`]: the executor nodes.
//! - [`expression`]: vectorized expressions. The other kernels and data structures are in [`orochi_kernels`].
//! - [`shared_state`], [`records`]: parallel coordination and spill files.
//! - [`subquery_scan`], [`cte_spool`]: batches through PostgreSQL's own nodes, with their state in a [`node_map`].
//! - [`lookup_cost`]: the price of the index scans that vectorized plans compete with.
//! - [`field_pushdown`]: moves the extraction of `jsonb` fields into scans.
//! - [`fetches`], [`ranks`]: column projection for index fetches, and value distributions.

mod append_input;
mod batch_bytes;
pub mod batch_node;
pub mod batch_output;
pub mod batch_path;
pub mod batch_sink;
mod batch_source;
mod batch_store;
pub mod callbacks;
mod coalescing;
pub mod columnar_scan;
mod contexts;
mod cte_spool;
pub mod custom_node;
pub mod custom_path;
mod explain_fallback;
mod expression;
pub mod field_pushdown;
pub mod jit;
pub mod lookup_cost;
mod memory;
pub mod node_map;
pub mod packed_scan;
pub mod ranks;
mod records;
pub mod settings;
mod shared_state;
mod slot_rows;
mod speculation;
mod subquery_scan;
mod toast_columns;
pub mod toast_cost;
pub mod vector_aggregate;
pub mod vector_join;
pub mod vector_sort;
pub mod vector_top_n;
pub mod vector_unnest;
pub mod vector_window;

pub use batch_source::{Rows, Source};
pub use columnar_scan::{fetches, heap_planning, planning};
pub use expression::{Datums, Gatherer, kinds_of};

/// Registers the nodes, in every process that plans or runs queries.
pub fn init() {
    crate::pg::server::shmem::register(&memory::AREA);
    crate::monitor::metrics::register(memory::measure);
    columnar_scan::node::register_all();
    packed_scan::node::register();
    vector_unnest::register();
    vector_aggregate::register();
    vector_join::register();
    vector_sort::register();
    vector_top_n::register();
    vector_window::register();
}
