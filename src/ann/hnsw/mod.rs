//! The index access method `hnsw`: a layered proximity graph over quantized vectors.
//!
//! A node is a vector in one layer: its code, and links to other nodes of that layer. A vector that is also in a higher layer
//! has another node there, which points to the one below. Rows with equal codes form a chain behind one linked node.
//!
//! - Algorithms: [`orochi_vectors::hnsw`].
//! - Storage: [`layout`] and [`pages`], for both format versions.
//! - Callbacks: [`handler`], [`options`], [`build`], [`insert`], [`scan`], and [`vacuum`] with [`repair`].

mod build;
mod handler;
mod insert;
mod layout;
mod options;
mod pages;
mod repair;
mod scan;
mod vacuum;
