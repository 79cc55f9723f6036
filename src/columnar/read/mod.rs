//! The read path: scans and row lookups under a snapshot (docs/internals/storage.md, "Visibility").

pub(super) mod block;
pub(super) mod by_number;
mod cold_sample;
pub mod cursor;
pub(super) mod fetch;
pub(super) mod finder;
pub(super) mod last_found;
pub(super) mod lookup;
mod occupied;
pub mod reader;
pub mod scan;
pub(super) mod snapshot_stripes;
pub(super) mod sparse_sample;
pub(super) mod superseded;
