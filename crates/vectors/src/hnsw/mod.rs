//! HNSW without storage.
//!
//! - A vector has up to three forms of increasing precision: its [`signature`], its code ([`codec`]), and the exact vector
//!   ([`widening`]). A [`query`] uses the cheapest one that is precise enough.
//! - [`graph`] abstracts the storage, [`beam`] searches it, and [`linking`] inserts into it.
//! - A build keeps the graph in [`memory`], and [`placement`] decides which nodes share a page.

pub mod beam;
pub mod codec;
pub mod graph;
pub mod linking;
pub mod memory;
pub mod node_set;
pub mod placement;
pub mod query;
pub mod signature;
pub mod widening;
