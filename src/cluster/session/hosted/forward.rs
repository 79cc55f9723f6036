//! Calls a function, by default of schema `orochi`, on the host, as the current user and in the current transaction. The host checks privileges.

use super::rows::Rows;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{server, spi};
use pgrx::datum::DatumWithOid;
use serde::de::DeserializeOwned;
use std::ffi::CString;

/// For a function that returns void.
pub fn call(node: NodeId, function: &str, arguments: &[DatumWithOid]) {
    send(node, "r", function, arguments).for_each(drop);
}

/// Evaluates `output`, which must be JSON, for each row `r` that the function returns.
pub fn query<T: DeserializeOwned>(node: NodeId, output: &str, function: &str, arguments: &[DatumWithOid]) -> Vec<T> {
    let invalid = |error| OrochiError::Internal(format!("unexpected result of {function} on node {node}: {error}"));
    send(node, output, function, arguments).map(|row| serde_json::from_str(&row).map_err(invalid).or_raise()).collect()
}

/// The arguments must have built-in types.
fn send(node: NodeId, output: &str, function: &str, arguments: &[DatumWithOid]) -> Rows {
    let text = |query: &str, arguments: &[DatumWithOid]| {
        server::as_superuser(|| server::with_portable_text(|| spi::one::<String>(query, arguments)))
    };
    let (mut casts, mut values) = (Vec::new(), Vec::new());
    for (number, argument) in (1..).zip(arguments.chunks(1)) {
        let name = text("SELECT typname::text FROM pg_type WHERE oid = pg_typeof($1)", argument).unwrap_or_default();
        casts.push(format!("${number}::pg_catalog.{name}"));
        values.push(text("SELECT $1::text", argument).and_then(|value| CString::new(value).ok()));
    }
    let schema = if function.contains('.') { "" } else { "orochi." };
    let statement = format!("SELECT {output} FROM {schema}{function}({}) r", casts.join(", "));
    transport::to(node).and_then(|link| link.query_user_text(&statement, &values)).and_then(Rows::new).or_raise()
}
