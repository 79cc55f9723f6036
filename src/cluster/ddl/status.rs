//! Shard placement and status: `orochi.shards` and `orochi.shard_status()`.

use super::ddl_propagation::ask_rows;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transport;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::subtransaction;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, spi};
use const_format::formatcp;
use pgrx::prelude::*;
use std::collections::BTreeMap;
use std::ffi::CString;

/// The node ID of a single server.
const STANDALONE_NODE: NodeId = 1;

/// The estimated row count and the size of a shard.
type Size = (i64, i64);

/// Finds the shards of a table that are on a node.
const SHARDS: &str = formatcp!("SELECT s.shard, pg_catalog.sum(s.rows)::bigint, pg_catalog.sum(s.bytes)::bigint
    FROM pg_catalog.pg_partition_tree(pg_catalog.to_regclass($1)) t JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = t.relid AND p.partstrat = 'h',
        orochi_internal.local_shards(p.partrelid) s
    WHERE NOT EXISTS (SELECT FROM {CLUSTER_TABLES} l WHERE objoid = t.relid AND layout = 'unsharded') GROUP BY s.shard
    UNION ALL SELECT 0, orochi.approximate_row_count(objoid::regclass), orochi.hypertable_size(objoid::regclass) FROM {CLUSTER_TABLES} l
    WHERE objoid = pg_catalog.to_regclass($1) AND rows_are = 'here'");

/// The nodes of a group's shards, as the map has them.
fn places(group: &str, shards: u32) -> Vec<NodeId> {
    let map = map::current().or_raise();
    let known = map.and_then(|map| map.groups.get(group).cloned());
    known.unwrap_or_else(|| vec![STANDALONE_NODE; shards as usize])
}

fn found_here(table: &str) -> BTreeMap<i32, Size> {
    let read = |row: &spi::Row| Some((row.get(1).unwrap_or(-1), (row.value(2), row.value(3))));
    BTreeMap::from_iter(spi::rows(SHARDS, &[table.into()], read))
}

fn found_at(node: NodeId, table: &str) -> Result<BTreeMap<i32, Size>, OrochiError> {
    let rows = ask_rows(&*transport::to(node)?, SHARDS, &[CString::new(table).ok()])?;
    let number =
        |row: &[String], column: usize| row.get(column).and_then(|text| text.parse::<i64>().ok()).unwrap_or(-1);
    Ok(rows.iter().map(|row| (number(row, 0) as i32, (number(row, 1), number(row, 2)))).collect())
}

/// The shards of a distributed table, with their nodes, sizes and availability.
#[pg_extern(volatile, parallel_unsafe)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn shard_status(
    table_name: RegClass,
) -> TableIterator<
    'static,
    (name!(shard, i32), name!(node, i32), name!(rows, Option<i64>), name!(bytes, Option<i64>), name!(state, String)),
> {
    // The statement may go on to move a shard, which waits for all locks on the table.
    TableIterator::new(subtransaction::releasing_locks(|| status_rows(table_name.0)))
}

type StatusRow = (i32, i32, Option<i64>, Option<i64>, String);

fn status_rows(table: pg_sys::Oid) -> Vec<StatusRow> {
    let open = OpenRel::table(table, LockMode::AccessShare);
    let name = open.rel().sql_name();
    let Some(Distribution::Hash { shards, group }) = Distribution::of(table) else {
        OrochiError::WrongObject { what: format!("table {name} is not hash-distributed") }.raise()
    };
    drop(open);
    let me = map::current().or_raise().map_or(STANDALONE_NODE, |map| map.me);
    let places = places(&group, shards);
    let mut found: BTreeMap<NodeId, Option<BTreeMap<i32, Size>>> = BTreeMap::new();
    for node in &places {
        found.entry(*node).or_insert_with(|| match *node == me {
            true => Some(found_here(&name)),
            false => found_at(*node, &name).ok(),
        });
    }
    let row = |(shard, node): (i32, &NodeId)| {
        let shards = found.get(node).and_then(Option::as_ref);
        let size = shards.and_then(|shards| shards.get(&shard));
        let state = match (shards, size) {
            (None, _) => "unreachable",
            (_, None) => "missing",
            _ => "active",
        };
        (shard, *node as i32, size.map(|size| size.0), size.map(|size| size.1), state.to_owned())
    };
    (0..).zip(&places).map(row).collect()
}

/// The nodes of all shards that the map of the cluster knows.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.shard_nodes() RETURNS TABLE (colocation_group text, shard int, node int)
    LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn shard_nodes() -> TableIterator<'static, (name!(colocation_group, String), name!(shard, i32), name!(node, i32))> {
    let map = map::current().or_raise();
    let groups = map.iter().flat_map(|map| &map.groups);
    let rows =
        groups.flat_map(|(group, nodes)| (0..).zip(nodes).map(|(shard, node)| (group.clone(), shard, *node as i32)));
    TableIterator::new(rows.collect::<Vec<_>>())
}

extension_sql!(
    r#"
CREATE FUNCTION orochi_internal.local_shards(table_name regclass) RETURNS TABLE (shard int, part regclass, rows bigint, bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT (regexp_match(pg_get_expr(c.relpartbound, c.oid), E'remainder (\\d+)'))[1]::int, c.oid::regclass, orochi.approximate_row_count(c.oid::regclass),
        orochi.hypertable_size(c.oid::regclass)
    FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid WHERE i.inhparent = table_name;
END;
COMMENT ON FUNCTION orochi.shard_status(regclass) IS 'node, size and status of each shard of a distributed table';

CREATE VIEW orochi.shards AS
    SELECT d.table_name, s.shard, coalesce(n.node, 1) AS node, d.colocation_group
    FROM orochi.distributed_tables d CROSS JOIN LATERAL generate_series(0, d.shard_count - 1) s(shard)
    LEFT JOIN orochi_internal.shard_nodes() n ON n.colocation_group = d.colocation_group AND n.shard = s.shard;
COMMENT ON VIEW orochi.shards IS 'shard placements of distributed tables; a standalone server is node 1';
GRANT SELECT ON orochi.shards TO PUBLIC;
"#,
    name = "shards",
    requires = ["distributed_tables", "sizes", shard_status, shard_nodes]
);
