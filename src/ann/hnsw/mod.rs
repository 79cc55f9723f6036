//! The index access method `hnsw`: a graph in which each vector is linked to near ones, in layers that get sparser.
//!
//! - [`graph`]: searching, and choosing links. [`memory`]: a graph in memory. Both free of PostgreSQL.
//! - [`layout`]: where on which page a node is. [`pages`]: a graph on pages.
//! - [`build`], [`insert`], [`vacuum`], [`scan`]: what PostgreSQL asks of an index; [`handler`] hands it out, [`options`] and [`cost`] belong to it.
//! - [`reach`]: what VACUUM does so that links lead to every node.
//!
//! A node is a vector in one layer, with links to nodes of the same layer; who is in a higher layer as well has another node there, with a copy of the vector,
//! that leads to the one below. So links, and all that changes them, are the same everywhere.

mod build;
mod cost;
mod graph;
mod handler;
mod insert;
mod layout;
mod memory;
mod options;
mod pages;
mod reach;
mod scan;
mod vacuum;

pub use build::tid_of;
pub use memory::Tid;
pub use vacuum::{cleanup, is_gone};
