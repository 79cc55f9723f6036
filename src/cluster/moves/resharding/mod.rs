//! Moves that divide tables into the shards of another co-location group.
//!
//! Raft places that group when it queues the move. The cutover changes the tables' labels together with their shards, so its commit is
//! the whole switch, and no table ever has shards of two counts.
//!
//! - [`sql`]: the functions. [`distribution`]: local and single-shard tables. [`split`]: more shards for a group.
//! - [`step`]: each node's part.

pub(super) mod distribution;
pub(super) mod split;
mod sql;
mod step;
