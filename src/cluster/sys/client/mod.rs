//! Connections to other servers through libpq.

pub(in crate::cluster) mod host_cache;
pub mod libpq;
mod reattach;
pub(in crate::cluster) mod remote;
pub(in crate::cluster) mod row_buffer;
pub mod socket;
