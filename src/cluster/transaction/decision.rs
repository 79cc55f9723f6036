//! The coordinator's table of two-phase commit decisions.

use crate::cluster::connection::node_query;
use crate::cluster::map::{ClusterMap, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::transaction::commit_guard;
use crate::pg::{LockMode, OidExt, OpenRel, pg_sys, server};
use pgrx::prelude::*;

/// Opens the table for writing, which a restore point blocks.
fn open() -> Option<OpenRel> {
    // SAFETY: catalog lookups by terminated names, within a transaction.
    let table = unsafe {
        let schema = pg_sys::get_namespace_oid(c"orochi_internal".as_ptr(), true);
        pg_sys::get_relname_relid(c"distributed_transaction".as_ptr(), schema)
    };
    table.is_valid().then(|| OpenRel::table(table, LockMode::RowExclusive))
}

/// Waits while a restore point is being created.
pub fn await_restore_point() {
    open();
}

/// Records that the current transaction is committed, which counts once it is. Other nodes rely on that, so its commit is synchronous.
pub fn write(name: &str, participants: impl Iterator<Item = NodeId>) -> Result<(), OrochiError> {
    // SAFETY: the descriptor is valid while the table is open.
    let table = open().filter(|table| unsafe { (*table.rel().desc()).natts } == 4);
    let table = table
        .ok_or_else(|| OrochiError::Internal("table orochi_internal.distributed_transaction does not exist".into()))?;
    let participants: Vec<i32> = participants.map(NodeId::cast_signed).collect();
    // Without the executor, which takes twice as long as the row.
    // SAFETY: the values are those of the table's columns, and its only index is a plain one.
    server::with_snapshot(|| unsafe {
        let row = [
            name.into_datum(),
            true.into_datum(),
            participants.into_datum(),
            pg_sys::GetCurrentTimestamp().into_datum(),
        ];
        let (mut values, mut nulls) =
            (row.map(|value| value.unwrap_or(pg_sys::Datum::null())), row.map(|value| value.is_none()));
        let tuple = pg_sys::heap_form_tuple(table.rel().desc(), values.as_mut_ptr(), nulls.as_mut_ptr());
        pg_sys::CatalogTupleInsert(table.rel().raw(), tuple);
    });
    commit_guard::force_synchronous();
    Ok(())
}

/// Whether a transaction is committed, if a node has a decision about it.
pub fn read(map: &ClusterMap, node: NodeId, name: &str) -> Result<Option<bool>, OrochiError> {
    let query = "SELECT is_committed::text FROM orochi_internal.distributed_transaction WHERE name = $1";
    Ok(node_query::run(map, node, query, &[name])?.pop().map(|is_committed| is_committed == "true"))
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
COMMENT ON TABLE orochi_internal.distributed_transaction IS 'two-phase commit decisions, kept until all participants have applied them';
"#,
    name = "distributed_transactions",
    requires = ["jobs"]
);
