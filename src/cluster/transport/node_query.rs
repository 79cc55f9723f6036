//! Runs an internal statement on any node, this one included, in the current transaction.

use super::acquire;
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::{server, spi};
use std::ffi::CString;

/// Returns the first column, which must be text, as the parameters are.
pub fn run(map: &ClusterMap, node: NodeId, statement: &str, parameters: &[&str]) -> Result<Vec<String>, OrochiError> {
    if node == map.me {
        return Ok(run_here(statement, parameters));
    }
    let parameters: Vec<_> = parameters.iter().map(|value| CString::new(*value).ok()).collect();
    let reply = acquire::to(node)?.query(statement, &parameters)?;
    let mut found = Vec::new();
    while let Some(answer) = reply.next()? {
        found.extend((0..answer.rows()).filter_map(|row| Some(answer.value(row, 0)?.to_string_lossy().into_owned())));
    }
    Ok(found)
}

/// A SELECT does not assign a transaction id, so that polling writes no WAL.
pub fn run_here(statement: &str, parameters: &[&str]) -> Vec<String> {
    let parameters: Vec<_> = parameters.iter().map(|value| (*value).into()).collect();
    server::with_system_names(|| match statement.starts_with("SELECT") {
        true => spi::column(statement, &parameters),
        false => spi::execute_rows(statement, &parameters, |row| row.get(1)),
    })
}

/// The value that a statement returns on another node. It commits by itself, unless the node has joined the transaction.
pub fn scalar(node: NodeId, statement: &str, parameters: &[&str]) -> Result<Option<String>, OrochiError> {
    let parameters: Vec<_> = parameters.iter().map(|value| CString::new(*value).ok()).collect();
    let (reply, mut found) = (acquire::to_autocommit(node)?.query_reading(statement, &parameters)?, None);
    while let Some(answer) = reply.next()? {
        if answer.rows() > 0 {
            found = answer.value(0, 0).map(|value| value.to_string_lossy().into_owned());
        }
    }
    Ok(found)
}
