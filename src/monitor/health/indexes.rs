//! The health check `invalid index`.

use super::{HealthRow, Status, query, rows, settings};
use crate::pg::catalog::lookup;
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use crate::pg::transaction::subtransaction;

pub const CHECK: &str = "invalid index";
/// This server's invalid indexes, with the columns `oid`, `object`, `hint`, `is_distributed` and `is_in_progress`.
pub const INVALID: &str = include_str!("invalid_indexes.sql");
const MAX_ROWS: usize = 100;

pub fn check(found: &mut Vec<HealthRow>) {
    // A standby cannot see what its primary is building.
    if server::in_recovery() || query::<bool>("SELECT true, '' FROM pg_index WHERE NOT indisvalid LIMIT 1").is_empty() {
        return;
    }
    // Only the cluster-wide check knows whether another node is building a distributed index.
    let scope = if settings::covers_cluster() { "true" } else { "NOT is_distributed" };
    let text = format!(
        "SELECT oid, object, hint FROM ({INVALID}) i WHERE NOT is_in_progress AND {scope} ORDER BY object LIMIT {MAX_ROWS}"
    );
    let candidates = server::as_superuser(|| {
        rows(&text, |row| row.get::<Oid>(1).zip(row.get::<String>(2)).zip(row.get::<String>(3)))
    });
    for ((index, object), hint) in candidates {
        // A build may have finished since the query's snapshot.
        if matches!(subtransaction::probe(|| lookup::is_valid_index(index)), Ok(false)) {
            let detail = "The index is invalid and is not being built. Queries cannot rely on it, and it may not enforce uniqueness.";
            found.push(HealthRow::new(CHECK, Status::Warn, detail).object(object).hint(hint));
        }
    }
}
