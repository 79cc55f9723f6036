//! Declarations of C functions that pgrx lacks, or that must be called without its guard.

pub mod externs;
pub mod infallible;
pub mod unguarded;
