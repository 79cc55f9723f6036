//! Reads the rows of an internal query through JSON, in UTF-8 whatever the database encoding.

use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{server, spi};
use serde::de::DeserializeOwned;

/// Each row is an object with the names of its columns.
pub fn rows<T: DeserializeOwned>(sql: &str) -> Vec<T> {
    let sql = format!("SELECT convert_to(coalesce(json_agg(r), '[]')::text, 'UTF8') FROM ({sql}) r");
    let failed =
        |error: &dyn std::fmt::Display| OrochiError::Internal(format!("could not read a status report: {error}"));
    // Row estimates for functions and recursion are high enough to trigger JIT compilation.
    let run = || server::with_setting(c"jit", Some(c"off"), || spi::one::<Vec<u8>>(&sql, &[]));
    let json = server::with_system_names(run).unwrap_or_default();
    serde_json::from_slice(&json).map_err(|error| failed(&error)).or_raise()
}
