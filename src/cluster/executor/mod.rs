//! TODO

pub mod exchange;
pub mod newest_chunks;
pub mod read;
pub mod remote_query;
pub mod row_location;
pub mod write;
