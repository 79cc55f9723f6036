//! The health check of distributed tables.

use crate::cluster::metadata::{map, placement};
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::catalog::label::CLUSTER_TABLES;

const CHECK: &str = "distributed tables";

/// Names tables whose attached shards differ from the cluster map. A server without a map needs all shards.
pub fn check(rows: &mut Vec<HealthRow>) {
    // Another check reports an unusable map.
    let Ok(map) = map::current() else { return };
    let running = map.as_ref().and_then(|map| map.moves.running());
    let (group, shard) = running.map_or(("", 0), |running| (running.group.as_str(), running.shard));
    let tables = |expected: bool| {
        health::query::<i64>(&format!(
            "SELECT count(*), s.table_name::text FROM orochi.shards s JOIN {CLUSTER_TABLES} l ON l.objoid = s.table_name
                LEFT JOIN pg_partitioned_table p ON p.partrelid = s.table_name
            WHERE (p.partstrat = 'h' OR l.layout = 'unsharded') AND (s.node = {}) = {expected} AND (s.colocation_group, s.shard) <> ({}, {shard})
                AND {expected} <> coalesce(l.rows_are = 'here', (s.table_name::oid, s.shard::text) IN (
                    SELECT i.inhparent, rtrim(split_part(pg_get_expr(c.relpartbound, 0), 'remainder ', 2), ')')
                    FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid WHERE c.relpartbound IS NOT NULL))
            GROUP BY s.table_name ORDER BY 2",
            map.as_ref().map_or(1, |map| map.me),
            pgrx::spi::quote_literal(group),
        ))
    };
    for (count, table) in tables(true) {
        let (detail, hint) = match map {
            Some(_) => (
                "are missing from their node",
                "orochi.shard_status() lists them. Reattach them if they were detached, or restore them from a backup.",
            ),
            None => ("are missing, and this server has no cluster map", placement::RESUME_HINT),
        };
        rows.push(
            HealthRow::new(CHECK, Status::Fail, format!("{count} of the table's shards {detail}."))
                .object(table)
                .hint(hint),
        );
    }
    for (count, table) in tables(false) {
        let detail = format!("{count} of the shards attached here belong to other nodes.");
        let hint = "This node's data is older than a shard move. Restore it with all of its WAL, or restore all nodes to a restore point.";
        rows.push(HealthRow::new(CHECK, Status::Fail, detail).object(table).hint(hint));
    }
}
