//! Tiers and compression of the hypertables and columnar tables on this server. Reads stripe metadata only, and never S3.

use super::reports;
use crate::columnar::store::{Store, metapage};
use crate::columnar::{am, stripe};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::storage::disk_usage;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, check_for_interrupts};
use serde_json::{Value, json};

pub const TIERS: [&str; 4] = ["hot", "warm", "cold", "frozen"];

/// Each table with its leaf partitions. Unlike `pg_partition_tree`, this locks none of them.
const TABLES: &str = "WITH RECURSIVE tree(root, member) AS (
        SELECT oid, oid FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND NOT relispartition AND $visible
            AND (relpersistence = 'p' OR relpersistence = 'u' AND NOT pg_is_in_recovery())
        UNION ALL
        SELECT t.root, c.oid FROM tree t JOIN pg_inherits i ON i.inhparent = t.member JOIN pg_class c ON c.oid = i.inhrelid AND c.relispartition)
    SELECT current_database() AS database, root::regclass::text AS name, array_agg(member::bigint) AS leaves
    FROM tree JOIN pg_class c ON c.oid = member AND c.relkind IN ('r', 'm') JOIN pg_am m ON m.oid = c.relam GROUP BY root
    HAVING bool_or(m.amname = 'columnar') OR root IN (SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable' AND classoid = 'pg_class'::regclass)
    ORDER BY name";

#[derive(Default)]
pub struct Chunk {
    /// An index into [`TIERS`].
    pub tier: usize,
    numbers_used: Option<f64>,
    pub local_bytes: u64,
    pub object_bytes: u64,
    pub compressed_bytes: u64,
    pub uncompressed_bytes: u64,
    pub stripe_rows: u64,
}

impl Chunk {
    /// `None` if it is locked exclusively or has been dropped.
    pub fn measure(oid: Oid) -> Option<Self> {
        let table = OpenRel::try_table(oid, LockMode::AccessShare)?;
        let size = disk_usage::total(oid);
        let mut chunk = Self { local_bytes: size?.unsigned_abs(), ..Self::default() };
        if am::is_columnar(table.rel()) {
            chunk.tier = 1;
            chunk.numbers_used = metapage::read(table.rel()).map(|meta| meta.fullest_counter().1);
            let stripes =
                Store::open(table.rel()).map(|store| stripe::list(&store, LatestMvcc::take().snap()).or_raise());
            for meta in stripes.iter().flatten().map(|described| described.meta) {
                chunk.compressed_bytes += meta.len();
                chunk.uncompressed_bytes += meta.plain_bytes;
                chunk.stripe_rows += u64::from(meta.row_count);
                if let Some(object) = meta.cold {
                    chunk.object_bytes += object.len;
                    chunk.tier = if object.frozen { 3 } else { 2 };
                }
            }
        }
        Some(chunk)
    }
}

/// One row for each table and tier in use. A table that cannot be read completely gets one row without figures.
pub fn by_tier() -> Vec<Value> {
    let mut rows = Vec::new();
    for table in reports::query(&TABLES.replace("$visible", &reports::visible_to_user("relowner"))) {
        let leaves = table["leaves"].as_array().into_iter().flatten().filter_map(Value::as_u64);
        // A subtransaction for each, so that thousands of chunks do not fill the lock table.
        let chunks = leaves.map(|oid| {
            check_for_interrupts();
            subtransaction::probe(|| Chunk::measure(Oid::from(oid as u32))).ok().flatten()
        });
        let Some(chunks) = chunks.collect::<Option<Vec<_>>>() else {
            rows.push(json!({"table": table["name"], "tier": "unavailable"}));
            continue;
        };
        for (tier, name) in TIERS.iter().enumerate().filter(|(tier, _)| chunks.iter().any(|chunk| chunk.tier == *tier))
        {
            let sum =
                |field: fn(&Chunk) -> u64| chunks.iter().filter(|chunk| chunk.tier == tier).map(field).sum::<u64>();
            let (compressed, uncompressed) =
                (sum(|chunk| chunk.compressed_bytes), sum(|chunk| chunk.uncompressed_bytes));
            let has_stripes = compressed > 0;
            rows.push(json!({
                "database": table["database"],
                "table": table["name"],
                "tier": name,
                "chunks": sum(|_| 1),
                "numbers_used": chunks.iter().filter(|chunk| chunk.tier == tier).filter_map(|chunk| chunk.numbers_used).reduce(f64::max),
                "local_bytes": sum(|chunk| chunk.local_bytes),
                "object_bytes": sum(|chunk| chunk.object_bytes),
                "compressed_bytes": has_stripes.then_some(compressed),
                "uncompressed_bytes": has_stripes.then_some(uncompressed),
                "ratio": has_stripes.then(|| uncompressed as f64 / compressed as f64),
            }));
        }
    }
    rows
}
