//! Connections to other servers through libpq.

pub mod host_cache;
pub mod libpq;
pub mod reattach;
pub mod remote;
pub mod row_buffer;
pub mod socket;
