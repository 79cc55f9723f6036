//! VectorAggregate: vectorized hash aggregation.
//!
//! ```text
//! SELECT customer, sum(total) FROM orders GROUP BY customer;
//!
//! Custom Scan (VectorAggregate)
//!   Group Key: customer
//!   ->  Custom Scan (ColumnarScan) on orders
//!         Columns: 2 of 5
//! ```
//!
//! The hash table is keyed by machine words (see [`Groups`](orochi_kernels::aggregate::Groups)), and transition states are
//! arrays indexed by group. The node's slots have the child's columns, with only the keys filled in, followed by the
//! aggregates. PostgreSQL evaluates HAVING and the target list.

mod aggregates;
mod approximate;
mod batches;
mod block_store;
mod compile;
mod dependence;
mod distinct;
mod explain;
mod fallback;
mod functions;
mod group_count;
mod grouping_sets;
mod inputs;
mod key_types;
mod metadata;
pub(super) mod node;
mod output;
mod parallel;
mod partitions;
mod plan;
pub mod planning;
mod pruning;
mod resources;
mod runs;
mod server;
pub(super) mod shape;
mod spill;
mod state;
mod strategy;
mod table;
mod variance;

pub use dependence::all_depend;
pub use key_types::key_type;
pub use node::register;
