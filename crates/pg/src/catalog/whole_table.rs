//! Lets functions that use a table's files refuse a table of which this server has only a part.

use crate::pg_sys::Oid;
use std::sync::OnceLock;

/// Set once, by the subsystem that knows where shards are.
pub static CHECK: OnceLock<fn(Oid, &str)> = OnceLock::new();

/// Raises an error if other nodes have rows of a table, or of an index's table. `function` names the caller.
pub fn require(relation: Oid, function: &str) {
    if let Some(check) = CHECK.get() {
        check(super::lookup::index_table(relation).unwrap_or(relation), function);
    }
}
