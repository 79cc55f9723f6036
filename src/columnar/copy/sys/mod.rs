//! The parts of parallel COPY that work on PostgreSQL's structures: its [`shared`] memory, its [`safety`] checks and its [`deferred`] errors.

pub mod deferred;
pub mod safety;
pub mod shared;
