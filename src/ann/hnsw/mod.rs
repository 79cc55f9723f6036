//! The index access method `hnsw`: a layered proximity graph over quantized vectors.
//!
//! A node is a vector in one layer: its code, and links to other nodes of that layer. A vector that is also in a higher layer
//! has another node there, which points to the one below. Rows with equal codes form a chain behind one linked node.
//!
//! - Algorithms: [`orochi_vectors::hnsw`].
//! - Storage: [`layout`], [`pages`] and [`fragments`], for all format versions.
//! - Callbacks: [`handler`], [`options`], [`build`] with [`spool`] and [`writer`], [`insert`], [`scan`], and [`vacuum`] with [`repair`].

mod build;
mod fragments;
mod handler;
mod insert;
mod layout;
mod options;
mod pages;
mod repair;
mod scan;
mod spool;
mod vacuum;
mod writer;

/// Tells whether servers of the previous release may read this one's files. Set when the library is loaded.
pub static IS_UPGRADING: std::sync::OnceLock<fn() -> bool> = std::sync::OnceLock::new();

fn needs_previous_format() -> bool {
    IS_UPGRADING.get().is_some_and(|is_upgrading| is_upgrading())
}
