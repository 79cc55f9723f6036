//! Job IDs, pipeline IDs and pipeline names that mean different objects on different nodes.

use super::probe::Rows;
use crate::cluster::metadata::map::NodeId;
use crate::monitor::health::{HealthRow, Status};
use crate::pg::catalog::label::CLUSTER_TABLES;
use const_format::formatcp;
use std::collections::BTreeMap;

const MAX_FINDINGS: usize = 100;

/// The kind of object, the kind of key, the key, and the object's identity. A move keeps the identity, and the copies of a policy share it.
pub const QUERY: &str = formatcp!("SELECT 'job', 'ID', job_id::text, concat(proc, ' ', CASE WHEN l.objoid IS NULL THEN ROW(initial_start, owner, config)::text
            ELSE pg_identify_object('pg_class'::regclass, l.objoid, 0)::text END)
        FROM orochi_internal.job LEFT JOIN {CLUSTER_TABLES} l ON l.objoid = hypertable
        WHERE hypertable IS NULL OR pg_table_is_visible(hypertable) IS NOT NULL
    UNION ALL SELECT 'pipeline', kind, key, created_at::text
        FROM orochi_internal.pipeline, LATERAL (VALUES ('ID', pipeline_id::text), ('name', name)) k (kind, key) WHERE pg_table_is_visible(target) IS NOT NULL
    LIMIT 200000");

/// Compares each node's result of [`QUERY`].
pub fn findings(nodes: impl Iterator<Item = (NodeId, Rows)>) -> Vec<HealthRow> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for (node, rows) in nodes {
        for row in rows {
            if let Ok([Some(noun), Some(kind), Some(key), identity]) = <[_; 4]>::try_from(row) {
                keys.entry((noun, kind, key)).or_default().push((node, identity));
            }
        }
    }
    keys.retain(|_, hosts| hosts.windows(2).any(|pair| pair[0].1 != pair[1].1));
    let findings = keys.iter().flat_map(|((noun, kind, key), hosts)| {
        let nodes = Vec::from_iter(hosts.iter().map(|(node, _)| node.to_string())).join(", ");
        hosts.iter().skip(1).map(move |(node, _)| {
            let hint = match kind.as_str() {
                "ID" => format!(
                    "On node {node}: Assign a new ID, and update scripts that use the old one. Run: SET orochi.job_scope = node; SELECT orochi.move_{noun}({key}, {node}); RESET orochi.job_scope;"
                ),
                _ => "If they read the same source, its rows are loaded twice. Keep one, and drop the others.".into(),
            };
            let detail = format!("Nodes {nodes} have different {noun}s with this {kind}.");
            let check = if noun == "job" { "job" } else { "pipeline" };
            HealthRow::new(check, Status::Warn, detail).object(format!("{noun} {key} on node {node}")).hint(hint)
        })
    });
    findings.take(MAX_FINDINGS).collect()
}
