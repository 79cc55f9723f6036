//! VectorAggregate: vectorized hash aggregation.
//!
//! The hash table is keyed by machine words (see [`Groups`](orochi_kernels::aggregate::Groups)), and transition states are
//! arrays indexed by group. The node's slots have the child's columns, with only the keys filled in, followed by the
//! aggregates. PostgreSQL evaluates HAVING and the target list.

mod approximate;
mod batches;
mod compile;
mod dependence;
mod distinct;
mod explain;
mod fallback;
mod functions;
mod group_count;
mod grouping_sets;
mod metadata;
mod node;
mod output;
mod plan;
pub mod planning;
mod server;
mod shape;
mod spill;
mod spread;
mod state;
mod together;

pub use dependence::all_depend;
pub use functions::equality_of;
pub use node::register;
