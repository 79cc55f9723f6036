//! The coordinator's table of two-phase commit decisions.

use super::commit_order::Bounds;
use crate::cluster::metadata::map::{ClusterMap, NodeId, Version};
use crate::cluster::transport::node_query;
use crate::pg::catalog::lookup;
use crate::pg::error::OrochiError;
use crate::pg::server::backend;
use crate::pg::statement::standalone::insert_directly;
use crate::pg::transaction::commit_guard;
use crate::pg::{LockMode, OpenRel};
use pgrx::prelude::*;

/// Opens the table for writing, which a restore point blocks.
fn open() -> Option<OpenRel> {
    lookup::relation(c"orochi_internal", c"distributed_transaction")
        .map(|table| OpenRel::table(table, LockMode::RowExclusive))
}

/// Waits while a restore point is being created.
pub fn await_restore_point() {
    open();
}

/// Records that the current transaction is committed, which counts once it is. Other nodes rely on that, so its commit is synchronous.
pub fn write(name: &str, participants: impl Iterator<Item = NodeId>) -> Result<(), OrochiError> {
    let table = open().filter(|table| table.rel().descriptor().len() == 4);
    let table = table
        .ok_or_else(|| OrochiError::Internal("table orochi_internal.distributed_transaction does not exist".into()))?;
    let participants: Vec<i32> = participants.map(NodeId::cast_signed).collect();
    let row =
        [name.into_datum(), true.into_datum(), participants.into_datum(), backend::clock_timestamp().into_datum()];
    // The executor would take twice as long as the insertion itself.
    // SAFETY: the values have the types of the table's four columns, and its only index is a plain one.
    unsafe { insert_directly(table.rel(), row) };
    commit_guard::force_synchronous();
    Ok(())
}

/// Whether a transaction is committed, if a node has a decision about it.
pub fn read(map: &ClusterMap, node: NodeId, name: &str) -> Result<Option<bool>, OrochiError> {
    let query = "SELECT is_committed::text FROM orochi_internal.distributed_transaction WHERE name = $1";
    Ok(node_query::run(map, node, query, &[name])?.pop().map(|is_committed| is_committed == "true"))
}

/// The timestamp of a transaction that its coordinator has committed, unless the cluster is being upgraded.
pub fn timestamp(map: &ClusterMap, coordinator: NodeId, name: &str) -> Result<Option<Bounds>, OrochiError> {
    if map.cluster_version < Version::V3 {
        return Ok(None);
    }
    let query =
        "SELECT orochi_internal.commit_timestamp(xmin) FROM orochi_internal.distributed_transaction WHERE name = $1";
    Ok(node_query::run(map, coordinator, query, &[name])?.pop().and_then(|text| Bounds::parse(&text)))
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
