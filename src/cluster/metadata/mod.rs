//! Which nodes, tables and shards exist, and where.
//!
//! - [`map`]: nodes and shard placements. [`definition`]: how a table is distributed.
//! - [`shard_pruning`]: the shards that can have a statement's rows.
//! - [`part`]: aliases that restrict a table reference to the local shards.
//! - [`placement`]: checks that a statement sees all of the shards that it should, and the cutover gate of shard moves.
//! - [`stream`]: the rows that each node publishes. [`removal`]: stops writes on a removed node.
//! - [`settings`]: the cluster's settings.

pub mod definition;
pub mod map;
pub mod part;
pub mod placement;
pub mod removal;
pub mod settings;
pub(super) mod shard_pruning;
pub mod stream;
