//! Mergeable sketches and their stored formats: HyperLogLog ([`distinct`]) and t-digest ([`digest`]).

pub mod bytes;
mod centroids;
pub mod digest;
pub mod distinct;
mod estimator;
pub mod hash;

pub use estimator::LibrarySketch;

/// The state of an aggregate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SketchKind {
    HyperLogLog { precision: u8 },
    Digest { size: u32 },
}
