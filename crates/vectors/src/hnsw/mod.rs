//! HNSW without storage: [`codec`] (codes and distances), [`graph`] (search), [`linking`] (insertion), [`memory`] (the graph
//! during a build) and [`placement`] (which nodes share a page).

pub mod codec;
pub mod graph;
pub mod linking;
pub mod memory;
pub mod node_set;
pub mod placement;
