//! OrderedChunkScan: returns a hypertable's rows in time order, and plans each chunk only when it is reached.
//!
//! ```text
//! SELECT * FROM readings WHERE value > 9 ORDER BY at DESC LIMIT 100;
//!
//! Limit
//!   ->  Custom Scan (OrderedChunkScan) on readings
//!         Order: descending
//!         Chunk Filter: (value > 9)
//! ```
//!
//! - [`planning`]: where it applies, and its path. [`plan`]: what the executor receives.
//! - [`node`]: the executor node. [`range_query`]: the query for one time range.

mod node;
mod plan;
mod planning;
mod range_query;

pub use node::register;
pub use planning::{consider, is_worth_replanning, may_be_joined, set_paths};
