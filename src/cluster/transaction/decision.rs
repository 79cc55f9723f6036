//! The table in which this node has the decisions about transactions that wrote on others.

use crate::cluster::map::NodeId;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{server, statement};
use pgrx::prelude::*;
use std::ffi::CString;

const WRITE: &str = "INSERT INTO orochi_internal.distributed_transaction (name, is_committed, participants) VALUES ($1, true, $2::pg_catalog.int4[])";

/// Writes that a transaction is committed: it counts when the current transaction, which is that, has been. What is written here is on disk then, whatever
/// `synchronous_commit` says, for others will rely on it.
pub fn write(name: &str, participants: impl Iterator<Item = NodeId>) -> Result<(), OrochiError> {
    let participants = participants.map(|id| id.to_string()).collect::<Vec<_>>().join(",");
    let parameters = [name.to_owned(), format!("{{{participants}}}")].map(|value| CString::new(value).ok());
    // SAFETY: nobody wants the row.
    let write = || unsafe { statement::execute_planned(WRITE, &parameters, std::ptr::null_mut()) };
    server::with_snapshot(|| server::as_superuser(write))?;
    // SAFETY: a flag of the transaction.
    unsafe { pg_sys::ForceSyncCommit() };
    Ok(())
}

/// Raises what SQL that was run here says besides errors, which raise by themselves.
pub fn done<T>(result: Result<T, spi::Error>) -> T {
    result
        .map_err(|error| OrochiError::Internal(format!("could not read or write distributed transactions: {error}")))
        .or_raise()
}

extension_sql!(
    r#"
-- What this node has decided about transactions that wrote on others. The worker of the database deletes what every participant has done.
CREATE TABLE orochi_internal.distributed_transaction (
    name         text PRIMARY KEY,
    is_committed boolean NOT NULL,
    participants int[] NOT NULL,
    decided_at   timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
COMMENT ON TABLE orochi_internal.distributed_transaction IS 'transactions that wrote on several nodes, until all of them have ended them';
"#,
    name = "distributed_transactions",
    requires = ["jobs"]
);
