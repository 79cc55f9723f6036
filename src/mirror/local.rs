//! SQL in the local database, as the current user.

use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::spi;
use pgrx::datum::DatumWithOid;
use serde::de::DeserializeOwned;

/// The rows of a query whose only column has type `json`. Only if the subtransaction has an ID can it write, lock, and see the current statement's changes.
pub fn query<T: DeserializeOwned>(query: &str, arguments: &[DatumWithOid]) -> Vec<T> {
    let rows = spi::column::<pgrx::Json>(query, arguments);
    let invalid = |error| OrochiError::InvalidData { what: format!("invalid mirror metadata: {error}") };
    rows.into_iter().map(|row| serde_json::from_value(row.0).map_err(invalid).or_raise()).collect()
}

/// The value of an expression, unless it is NULL.
pub fn value<T: DeserializeOwned>(expression: &str, arguments: &[DatumWithOid]) -> Option<T> {
    query(&format!("SELECT to_json(({expression}))"), arguments).pop()
}

pub fn holds(condition: &str, arguments: &[DatumWithOid]) -> bool {
    value(condition, arguments) == Some(true)
}

/// Those of the quoted roles that do not exist, each once.
pub fn missing_roles(roles: Vec<String>) -> Vec<String> {
    query(
        "SELECT to_json(r) FROM (SELECT DISTINCT unnest($1)) u (r) WHERE to_regrole(r) IS NULL ORDER BY r",
        &[roles.into()],
    )
}

/// Always quotes, because the two servers may have different keywords.
pub fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A comment and its statements, in a script that the user can run. Names can contain line breaks, which would end the comment.
pub fn script_entry(comment: &str, statements: &str) -> String {
    let comment = comment.replace(['\n', '\r'], " ");
    if statements.is_empty() { format!("-- {comment}") } else { format!("-- {comment}\n{statements};") }
}

pub fn join(items: impl IntoIterator<Item = String>, separator: &str) -> String {
    Vec::from_iter(items).join(separator)
}
