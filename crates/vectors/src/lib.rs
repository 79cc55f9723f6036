//! The algorithms of vector search: text formats, distances, quantization, and the graph and lists of the two indexes.

pub mod bits;
pub mod distance;
pub mod element;
pub mod exact;
pub mod hnsw;
pub mod ivfflat;
pub mod space;
pub mod sparse;
pub mod sparse_io;
pub mod text;
