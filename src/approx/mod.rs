//! Approximate aggregates: distinct counts, percentiles and samples, from mergeable states of a few kilobytes.
//!
//! [`orochi_sketches`] has the sketches and their stored formats; the `*_sql.rs` files are the SQL functions.
//! [`call`] describes a call to the vectorized executor and to aggregate pushdown.

pub mod call;
mod digest_sql;
mod distinct_sql;
pub mod hashing;
mod percentile_sql;
mod reservoir;
mod sample;

use crate::pg::error::OrochiError;
use orochi_sketches::bytes::Malformed;

/// The error for bytes that were passed as a value of `type_name`.
pub fn invalid_value(type_name: &str, cause: Malformed) -> OrochiError {
    OrochiError::InvalidText {
        what: format!("invalid value of type {type_name}: {cause}"),
        detail: "The value must be the result of an aggregate, or its unmodified text or binary output.",
    }
}
