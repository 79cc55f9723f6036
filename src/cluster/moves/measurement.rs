//! The sizes and row counters of this node's shards.

use super::catalog;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::server;
use const_format::formatcp;

/// Keeps no lock on any shard, because the session may go on to wait for a move.
const MEASURE: &str = formatcp!("SELECT d.colocation_group, shard,
        coalesce(sum(pg_total_relation_size(leaf)), 0),
        sum(pg_stat_get_tuples_returned(leaf) + pg_stat_get_tuples_inserted(leaf) + pg_stat_get_tuples_updated(leaf) + pg_stat_get_tuples_deleted(leaf)
            + (SELECT coalesce(sum(pg_stat_get_tuples_returned(indexrelid)), 0) FROM pg_index WHERE indrelid = leaf))
    FROM orochi.distributed_tables d JOIN {CLUSTER_TABLES} l ON l.objoid = d.table_name, LATERAL (
        SELECT rtrim(split_part(pg_get_expr(s.relpartbound, 0), 'remainder ', 2), ')')::int, coalesce(chunk.inhrelid, s.oid)
        FROM pg_partitioned_table p JOIN pg_inherits i ON i.inhparent = p.partrelid JOIN pg_class s ON s.oid = i.inhrelid
        LEFT JOIN pg_inherits chunk ON chunk.inhparent = s.oid
        WHERE p.partrelid = d.table_name AND p.partstrat = 'h' AND l.layout <> 'unsharded'
        UNION ALL SELECT 0, l.objoid WHERE l.rows_are = 'here') leaves (shard, leaf)
    GROUP BY 1, 2");

/// Group, shard, bytes, and rows read or written so far.
pub type Measurement = (String, u32, u64, u64);

pub fn measure_locally() -> Vec<Measurement> {
    server::with_setting(c"stats_fetch_consistency", Some(c"none"), || {
        server::with_setting(c"lock_timeout", Some(c"5s"), || catalog::query(MEASURE, &[]))
    })
}
