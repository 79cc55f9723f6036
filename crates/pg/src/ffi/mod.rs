//! PostgreSQL's C functions: pgrx's bindings, those that it lacks, and those that must be called without its guard.

pub mod externs;
pub mod headers;
pub mod infallible;
pub mod pg_sys;
pub mod unguarded;
