//! IVFFlat without storage: clustering, the search for the nearest centroids, and the codes of list entries.

pub mod centroids;
pub mod codec;
pub mod kmeans;
