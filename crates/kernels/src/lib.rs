//! The data structures and loops of the vectorized executor. The plan nodes that drive them are in the extension.

pub mod aggregate;
pub mod batch;
pub mod join;
pub mod order;
pub mod page_faults;
pub mod shared_block;
pub mod wide;
