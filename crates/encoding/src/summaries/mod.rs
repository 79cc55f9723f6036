//! What a stripe stores about its values, for pruning and for the planner.

pub mod bloom;
pub mod sample;
pub mod sketch;
pub mod statistics;
pub mod zone;
