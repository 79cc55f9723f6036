//! Gauges for Raft, replication, shard moves, pipelines, mirrors and tiers.

use super::reports::{self, Report};
use super::{backups, storage};
use crate::monitor::metrics::MetricRow;
use crate::pg::server::{database, shmem};
use crate::pg::transaction::state;
use crate::pg::transaction::subtransaction;
use serde_json::Value;

/// The metric's name, the report's field with its value, the fields that become labels, and the help text. A null value gives no sample.
struct Gauge(&'static str, &'static str, &'static [&'static str], &'static str);

const MEMBER: &[&str] = &["node", "member"];
const PIPELINE: &[&str] = &["database", "pipeline"];
const MIRROR: &[&str] = &["database", "mirror"];
const TIER: &[&str] = &["database", "table", "tier"];

#[rustfmt::skip]
const SOURCES: &[(&str, Report, &[Gauge])] = &[
    ("server", reports::server, &[
        Gauge("primary", "primary", &[], "1 if this server is a primary and not fenced."),
        Gauge("ready", "ready", &[], "1 if this server can answer queries, as a primary or a standby."),
        Gauge("fenced", "fenced", &[], "1 if this server is fenced, or is a detached copy of a node."),
    ]),
    ("wraparound", reports::wraparound, &[
        Gauge("transaction_id_age", "xid_age", &[], "Age of the oldest unfrozen transaction ID on this server. Writes stop near 2^31."),
        Gauge("multixact_id_age", "multixact_age", &[], "Age of the oldest multixact ID on this server. Shared row locks fail near 2^31."),
        Gauge("multixact_members_used_ratio", "members_used", &[], "Used fraction of the multixact member space."),
    ]),
    ("raft", reports::members, &[
        Gauge("raft_is_leader", "is_leader", &[], "1 if this server is the Raft leader."),
        Gauge("raft_has_leader", "has_leader", &[], "1 if this server knows a Raft leader."),
        Gauge("raft_has_quorum", "quorum", &[], "1 if this server reaches a majority of the voters."),
        Gauge("raft_term", "term", &[], "Current Raft term, which increases with each election."),
        Gauge("raft_last_index", "last_entry", &[], "Index of the last entry in this server's Raft log."),
        Gauge("raft_applied_index", "applied", &[], "Index of the last Raft entry that this server has applied."),
        Gauge("member_up", "reachable", &["node", "member", "role"], "1 if this server reaches the primary, standby or witness."),
        Gauge("node_epoch", "epoch", &["node"], "Increases with each failover, switchover or restore of the node."),
        Gauge("node_failover_safe", "failover_safe", &["node"], "1 if a node with a standby would survive the loss of its primary."),
        Gauge("replication_in_sync", "in_sync", MEMBER, "1 if the standby has every acknowledged commit."),
        Gauge("replication_lag_bytes", "lag_bytes", MEMBER, "WAL that a streaming standby has yet to replay."),
    ]),
    ("backups", backups::report, &[
        Gauge("backup_missing", "missing", &[], "1 if a deployment has not set up backups, or the repository has none of this node."),
        Gauge("backup_overdue", "overdue", &[], "1 if the latest backup or restore point is older than two of its intervals."),
        Gauge("backup_age_seconds", "backup_age", &[], "Time since this node's latest backup ended."),
        Gauge("restore_point_age_seconds", "point_age", &[], "Age of the latest restore point in the backup repository."),
    ]),
    ("shards", reports::shard_balance, &[
        Gauge("node_shards", "shards", &["node"], "Shards on the node. Co-located shards count once."),
    ]),
    ("moves", reports::moves_by_state, &[
        Gauge("shard_moves", "moves", &["state"], "Queued and running shard moves, and the last 256 that have ended."),
        Gauge("shard_move_bytes", "bytes", &["state"], "Size of the shards in queued, running and recently ended moves."),
    ]),
    ("pipelines", reports::pipelines, &[
        Gauge("pipeline_running", "running", PIPELINE, "1 if the pipeline's status is running."),
        Gauge("pipeline_failing", "failing", PIPELINE, "1 if the pipeline's status is failing or incomplete."),
        Gauge("pipeline_lag_messages", "lag_messages", PIPELINE, "Kafka messages that the pipeline has yet to load."),
        Gauge("pipeline_lag_bytes", "lag_bytes", PIPELINE, "Bytes of files or S3 objects that the pipeline has yet to load."),
        Gauge("pipeline_rejected_messages", "rejected", PIPELINE, "Messages that the pipeline has rejected as dead letters."),
        Gauge("pipeline_last_message_age_seconds", "idle", PIPELINE, "Time since the pipeline last committed a message."),
    ]),
    ("mirrors", reports::mirrors, &[
        Gauge("mirror_streaming", "streaming", MIRROR, "1 if the mirror has copied all tables, and applies their changes."),
        Gauge("mirror_failing", "failing", MIRROR, "1 if the mirror's status is waiting, failing or failed."),
        Gauge("mirror_lag_seconds", "lag_seconds", MIRROR, "Age of the source's state that the mirror shows."),
        Gauge("mirror_lag_bytes", "lag_bytes", MIRROR, "WAL of the source that the mirror has yet to apply."),
        Gauge("mirror_retained_wal_bytes", "retained_wal_bytes", MIRROR, "WAL that the mirror's slot retains on the source."),
        Gauge("mirror_copied_rows", "rows_copied", MIRROR, "Rows that the latest copies of the mirror's tables have loaded."),
        Gauge("mirror_applied_changes", "changes", MIRROR, "Row changes that the mirror has applied since its creation."),
    ]),
    ("tiers", storage::by_tier, &[
        Gauge("tier_chunks", "chunks", TIER, "Chunks, shards or unpartitioned tables in the tier."),
        Gauge("row_numbers_used_ratio", "numbers_used", TIER, "Highest used fraction of the row, stripe or blob numbers of a columnar table or chunk."),
        Gauge("tier_local_bytes", "local_bytes", TIER, "Size on this server's disk, including indexes."),
        Gauge("tier_object_bytes", "object_bytes", TIER, "Size in S3."),
        Gauge("stripe_compressed_bytes", "compressed_bytes", TIER, "Size of columnar stripes, on disk or in S3."),
        Gauge("stripe_uncompressed_bytes", "uncompressed_bytes", TIER, "Size of the values in columnar stripes before compression."),
    ]),
];

impl Gauge {
    fn sample(&self, row: &Value) -> Option<MetricRow> {
        let Self(name, field, labels, help) = *self;
        let value = row[field].as_f64().or(row[field].as_bool().map(f64::from))?;
        let labels = labels.iter().filter(|label| !row[label].is_null());
        Some(labels.fold(MetricRow::new(name, value, help), |metric, label| metric.label(label, row[label].clone())))
    }
}

/// A source that fails leaves the others intact.
pub fn measure(metrics: &mut Vec<MetricRow>) {
    // Before 0.3.0, metrics() was declared to allow parallel mode, which forbids subtransactions.
    if !shmem::is_preloaded() || state::in_parallel_mode() {
        return;
    }
    let database = database::name(database::current());
    for (source, report, gauges) in SOURCES {
        let rows = subtransaction::probe(report);
        let up = MetricRow::new("source_up", rows.is_ok().into(), "1 if this group of gauges could be read.");
        metrics.push(up.label("database", database.clone()).label("source", *source));
        metrics.extend(rows.iter().flatten().flat_map(|row| gauges.iter().filter_map(|gauge| gauge.sample(row))));
    }
}
