//! The parts of parallel COPY that work on PostgreSQL's structures: its [`shared`] memory, its [`safety`] checks and its [`deferred`] errors.

pub(super) mod deferred;
pub(super) mod safety;
pub(super) mod shared;
