//! Keeps shards out of errors, triggers and the catalog queries of tools.

pub mod error_names;
pub mod introspection;
pub mod trigger_names;
