//! SQL functions about distributed tables.

use super::conversion::{distribute, pending_keys, reference, undistribute};
use super::ddl_propagation::AllNodes;
use super::group::GroupRequest;
use crate::cluster::metadata::definition::Distribution;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;

/// Distributes a table by the hash of a column. Without a column it has one shard.
#[pg_extern(volatile, parallel_unsafe)]
fn create_distributed_table(
    table_name: RegClass,
    distribution_column: Option<&str>,
    shard_count: default!(Option<i32>, "NULL"),
    colocate_with: default!(NotNull<&str>, "'default'"),
) {
    server::forbid_if_read_only(c"orochi.create_distributed_table()");
    let request = GroupRequest::new(shard_count, colocate_with.0);
    // The DDL lock precedes table locks.
    server::require_owner_of(table_name.0);
    super::table_locks::lock_for_conversion(table_name.0);
    let nodes = AllNodes::begin().or_raise();
    server::with_system_names(|| {
        let table = table_name.0;
        drop(OpenRel::owned(table, LockMode::AccessShare));
        super::part_schema::with_default(|| {
            if request.changes(table, distribution_column) {
                undistribute::undistribute(table, nodes.as_ref());
            }
            distribute::distribute(table, distribution_column, &request, nodes.as_ref());
        });
        pending_keys::report(table)
    });
}

/// Replicates a table to every node.
#[pg_extern(volatile, parallel_unsafe)]
fn create_reference_table(table_name: RegClass) {
    server::forbid_if_read_only(c"orochi.create_reference_table()");
    server::require_owner_of(table_name.0);
    super::table_locks::lock_for_conversion(table_name.0);
    let nodes = AllNodes::begin().or_raise();
    server::with_system_names(|| {
        let table = table_name.0;
        drop(OpenRel::owned(table, LockMode::AccessShare));
        if matches!(Distribution::of(table), Some(Distribution::Hash { .. })) {
            undistribute::undistribute(table, nodes.as_ref());
        }
        distribute::lock_local(table);
        distribute::with_hook(table, || reference::create(table, nodes.as_ref()));
        pending_keys::report(table)
    });
}

/// Converts a distributed or reference table to a local table with all its rows.
#[pg_extern(volatile, parallel_unsafe)]
fn undistribute_table(table_name: RegClass) {
    server::forbid_if_read_only(c"orochi.undistribute_table()");
    server::require_owner_of(table_name.0);
    super::table_locks::lock_for_conversion(table_name.0);
    let nodes = AllNodes::begin().or_raise();
    let open = OpenRel::owned(table_name.0, LockMode::AccessShare);
    if Distribution::of(table_name.0).is_none() {
        OrochiError::WrongObject { what: format!("table \"{}\" is not distributed", open.rel().name()) }.raise();
    }
    drop(open);
    server::with_system_names(|| {
        undistribute::undistribute(table_name.0, nodes.as_ref());
        pending_keys::report(table_name.0)
    });
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.create_distributed_table(regclass, text, int, text) IS 'shards a table across the nodes by the hash of its distribution column';
COMMENT ON FUNCTION orochi.create_reference_table(regclass) IS 'converts a table to a reference table, which is replicated to every node';
COMMENT ON FUNCTION orochi.undistribute_table(regclass) IS 'converts a distributed or reference table to a local table on this node, keeping all rows';

CREATE VIEW orochi.distributed_tables AS
    SELECT c.oid::regclass AS table_name, a.attname AS distribution_column, substring(l.label FROM E'^shards=(\\d+)')::int AS shard_count,
        substring(l.label FROM ', group=(.*)') AS colocation_group, pg_catalog.pg_get_userbyid(c.relowner) AS owner
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
    LEFT JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid AND l.label NOT LIKE 'shards=1, rows=%'
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'h' THEN p.partattrs[0]
        ELSE (SELECT max(k.objsubid) FROM pg_catalog.pg_seclabel k WHERE k.objoid = c.oid AND k.classoid = l.classoid AND k.provider = l.provider) END;
COMMENT ON VIEW orochi.distributed_tables IS 'distributed, single-shard and reference tables, with distribution column, shard count and co-location group';
GRANT SELECT ON orochi.distributed_tables TO PUBLIC;
"#,
    name = "distributed_tables",
    requires = [create_distributed_table, create_reference_table, undistribute_table]
);
