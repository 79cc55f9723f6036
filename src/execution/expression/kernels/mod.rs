//! Kernels that compute the common cases of PostgreSQL's functions.
//!
//! A kernel never raises an error of its own. It declines the batch, or the rows that are invalid or unusual, and PostgreSQL evaluates those.

mod arguments;
pub(super) mod arrays;
mod case_folding;
pub(super) mod casts;
mod clock;
pub(super) mod coarsening;
mod extract;
pub(super) mod intervals;
pub(super) mod jsonb;
mod like;
mod math;
pub(super) mod md5;
pub(super) mod numerics;
pub(super) mod regex;
pub(super) mod strings;
mod substring;
pub(super) mod timestamps;
pub use crate::pg::pg_sys::Oid;
pub use arguments::Arguments;
use orochi_kernels::batch::Values;

/// Returns `None` to decline the whole batch.
pub type Kernel = Box<dyn FnMut(&Arguments<'_>) -> Option<Values>>;

pub fn kernel(compute: impl FnMut(&Arguments<'_>) -> Option<Values> + 'static) -> Option<Kernel> {
    Some(Box::new(compute))
}

/// The kernel of a function whose argument types are fixed.
pub fn of_function(function: Oid, collation: Oid) -> Option<Kernel> {
    let function = function.to_u32();
    math::of_function(function)
        .or_else(|| timestamps::of_function(function))
        .or_else(|| intervals::of_function(function))
        .or_else(|| extract::of_function(function))
        .or_else(|| substring::of_function(function))
        .or_else(|| strings::of_function(function, collation))
        .or_else(|| like::of_function(function, collation))
        .or_else(|| case_folding::of_function(function, collation))
}
