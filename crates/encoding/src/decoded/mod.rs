//! Decoded vectors in memory, and filters on them.

pub mod filter;
pub mod image;
pub mod selection;
pub mod values;
pub mod vector;
