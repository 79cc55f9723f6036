//! Query execution: nodes that read no more of a columnar table than the query needs, and that work on batches of its columns.
//!
//! - [`custom_node`]: what all custom nodes have in common, and [`batch_node`], what those register that give batches. [`batch_path`]: their paths.
//! - [`batch_source`], [`appended`]: where a node reads batches from. [`explain_fallback`]: why it does not.
//! - [`columnar_scan`], [`vector_join`], [`vector_aggregate`], [`vector_top_n`]: the nodes.
//! - [`batch`], [`expression`], [`aggregate`], [`join`], [`order`]: what they compute with.
//! - [`shared_state`], [`records`], [`spread`]: shared memory of parallel plans, and temporary files.
//! - [`fetches`], [`ranks`]: what rows fetched by index need of the columns; how values are spread.

mod aggregate;
mod appended;
mod batch;
mod batch_node;
pub mod batch_path;
mod batch_source;
pub mod columnar_scan;
pub mod custom_node;
mod explain_fallback;
mod expression;
mod join;
mod order;
pub mod ranks;
mod record_block;
mod records;
pub mod settings;
mod shared_state;
mod spread;
pub mod vector_aggregate;
pub mod vector_join;
pub mod vector_top_n;

pub use columnar_scan::{fetches, planning};

/// Registers the nodes, in every process that plans or runs queries.
pub fn init() {
    columnar_scan::node::register();
    vector_aggregate::register();
    vector_join::register();
    vector_top_n::register();
}
