//! The read path: scans and row lookups under a snapshot (docs/internals/storage.md, "Visibility").

pub mod block;
pub mod by_number;
mod cold_sample;
pub mod cursor;
pub mod fetch;
pub mod finder;
pub mod last_found;
pub mod lookup;
mod occupied;
pub mod reader;
pub mod scan;
pub mod snapshot_stripes;
pub mod sparse_sample;
pub mod superseded;
