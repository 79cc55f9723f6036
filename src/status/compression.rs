//! `compression_stats` and `compression_ratio`: the size of any table before and after compression, on all nodes.

use super::reports;
use super::storage::{Chunk, TIERS};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, ClusterMap, Version};
use crate::cluster::transport::node_query;
use crate::columnar::btree;
use crate::columnar::write::write_buffer;
use crate::pg::catalog::RelKind;
use crate::pg::catalog::unsharded;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::storage::disk_usage;
use crate::pg::storage::locks::Lock;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, check_for_interrupts};
use pgrx::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A heap tuple's header and line pointer.
const HEAP_ROW_OVERHEAD: u64 = 28;

/// The leaf partitions of `$table` whose files this session can read.
const LEAVES: &str = "SELECT c.oid::bigint AS chunk, n.nspname AS chunk_schema, c.relname AS chunk_name, m.amname AS access_method,
        (SELECT min(substring(pg_get_expr(s.relpartbound, 0) FROM '^FOR VALUES WITH .* ([0-9]+)[)]$')::int)
            FROM pg_partition_ancestors(c.oid) a JOIN pg_class s ON s.oid = a.relid JOIN pg_inherits i ON i.inhrelid = s.oid
            JOIN pg_seclabel d ON d.objoid = i.inhparent AND d.classoid = 'pg_class'::regclass AND d.provider = 'orochi_cluster') AS shard
    FROM orochi_internal.leaves($table::oid) l JOIN pg_class c ON c.oid = l JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_am m ON m.oid = c.relam
    WHERE NOT pg_is_other_temp_schema(n.oid) AND NOT (c.relpersistence = 'u' AND pg_is_in_recovery())";

/// Unlike a cast to regclass, the join needs no privilege on the schema.
const REMOTE: &str = "SELECT pg_catalog.encode(orochi_internal.chunk_storage(c.oid, false), 'hex')
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace
    WHERE ARRAY[n.nspname, c.relname] OPERATOR(pg_catalog.=) pg_catalog.parse_ident($1)::pg_catalog.name[]";

/// `None` if the relation has been dropped.
fn open(relation: Oid) -> Option<OpenRel> {
    Lock::relation(relation).acquire(LockMode::AccessShare);
    OpenRel::try_table(relation, LockMode::AccessShare)
}

/// Adds the sizes to a row of [`LEAVES`].
fn measure(mut row: Value) -> Option<Value> {
    check_for_interrupts();
    let oid = Oid::from(row["chunk"].as_u64()? as u32);
    write_buffer::flush_table(open(oid)?.rel());
    let chunk = Chunk::measure(oid)?;
    let indexes = disk_usage::indexes(oid)?;
    let stored = chunk.local_bytes.saturating_sub(indexes.unsigned_abs()) + chunk.object_bytes;
    let outside_stripes = stored.saturating_sub(chunk.compressed_bytes);
    row["tier"] = json!(TIERS[chunk.tier]);
    row["uncompressed_bytes"] =
        json!(outside_stripes + chunk.uncompressed_bytes + chunk.stripe_rows * HEAP_ROW_OVERHEAD);
    row["stored_bytes"] = json!(stored);
    row["object_bytes"] = json!(chunk.object_bytes);
    row["index_bytes"] = json!(indexes);
    row["saved_index_bytes"] = json!(btree::saved_bytes(open(oid)?.rel()));
    Some(row)
}

fn remote_chunks(map: &ClusterMap, group: &str, table: &str) -> Result<Vec<Value>, OrochiError> {
    let nodes: BTreeSet<_> = map.groups.get(group).into_iter().flatten().filter(|node| **node != map.me).collect();
    if !nodes.is_empty() && map.cluster_version < Version::V2 {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot measure distributed table {table} during a rolling upgrade"),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: format!("The cluster version is {}, but {} is required.", map.cluster_version, Version::V2),
            hint: Some("Upgrade all nodes and call orochi.finalize_upgrade()."),
        });
    }
    let mut chunks = Vec::new();
    for node in nodes {
        let reply = format!("\\x{}", node_query::run(map, *node, REMOTE, &[table])?.concat());
        let rows = orochi_sketches::bytes::from_text(reply.as_bytes())
            .ok()
            .and_then(|json| serde_json::from_slice::<Vec<Value>>(&json).ok());
        chunks.extend(rows.ok_or_else(|| OrochiError::NoSuchObject {
            what: format!("table {table} does not exist on node {node}"),
            hint: "Check orochi.health() for schema drift.",
        })?);
    }
    // An OID is valid only on its own node.
    chunks.iter_mut().for_each(|row| row["chunk"] = Value::Null);
    Ok(chunks)
}

/// A JSON array in UTF-8, with an object for each leaf partition.
#[pg_extern(sql = false)]
fn chunk_storage(relation: RegClass, all_nodes: bool) -> Option<Vec<u8>> {
    let name = open(relation.0)?.rel().sql_name();
    let tables = [RelKind::TABLE, RelKind::PARTITIONED_TABLE, RelKind::MATVIEW];
    if !tables.contains(&RelKind::of(relation.0)) {
        OrochiError::WrongObject { what: format!("{name} is not a table, materialized view or continuous aggregate") }
            .raise();
    }
    let map = map::current().or_raise();
    let leaves = reports::query(&LEAVES.replace("$table", &relation.0.to_u32().to_string()));
    let mut chunks: Vec<_> = leaves.into_iter().filter_map(measure).collect();
    match unsharded::rows(relation.0) {
        Some(unsharded::Rows::Here) => chunks.iter_mut().for_each(|row| row["shard"] = json!(0)),
        Some(unsharded::Rows::Elsewhere) => chunks.clear(),
        None => {}
    }
    chunks.iter_mut().for_each(|row| row["node"] = json!(map.as_ref().map_or(1, |map| map.me)));
    if all_nodes && let (Some(map), Some(Distribution::Hash { group, .. })) = (&map, Distribution::of(relation.0)) {
        chunks.extend(remote_chunks(map, &group, &name).or_raise());
    }
    Some(Value::Array(chunks).to_string().into_bytes())
}

extension_sql_file!("compression.sql", name = "compression_stats", requires = ["sizes"]);
