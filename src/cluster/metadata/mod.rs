//! TODO

pub mod definition;
pub mod map;
pub mod part;
pub mod placement;
pub mod removal;
pub mod settings;
pub mod shard_pruning;
pub mod stream;
