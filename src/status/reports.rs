//! The rows behind gauges and the status page, as JSON objects. Only [`health`] contacts other nodes.

use super::role::Role;
use crate::cluster::metadata::map;
use crate::cluster::metadata::map::moves::{Move, MoveResult};
use crate::cluster::session::hosted;
use crate::monitor::health::wraparound::members_used_ratio;
use crate::monitor::json_query;
use crate::pg::catalog;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, database};
use crate::workers::EXTENSION;
use pgrx::PgSqlErrorCode;
use serde_json::{Value, json};

const RECENT_MOVES: usize = 10;

/// Runs in a transaction, and may raise an error.
pub type Report = fn() -> Vec<Value>;

pub fn query(sql: &str) -> Vec<Value> {
    json_query::rows(sql)
}

/// Without the extension, anyone could own a schema named `orochi`.
pub fn require_extension() {
    if !database::has_extension(EXTENSION) {
        OrochiError::OperationFailed {
            what: "extension \"orochi\" is not installed in this database".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_UNDEFINED_OBJECT,
            detail: "orochi.http_databases selects the databases to monitor.".into(),
            hint: Some("Run CREATE EXTENSION orochi."),
        }
        .raise();
    }
}

/// False until ALTER EXTENSION has updated the database to 0.3.0, which added pipeline lag and standbys.
fn is_updated() -> bool {
    catalog::relation_exists(Some("orochi_internal"), "pipeline_source_end")
}

pub fn wraparound() -> Vec<Value> {
    let mut rows = query(
        "SELECT max(age(datfrozenxid)) AS xid_age, max(mxid_age(datminmxid)) AS multixact_age FROM pg_database WHERE datconnlimit <> -2",
    );
    rows.push(json!({"members_used": members_used_ratio()}));
    rows
}

pub fn server() -> Vec<Value> {
    let role = Role::current();
    vec![json!({
        "role": role.name(),
        "primary": role == Role::Primary,
        "ready": role.is_ready(),
        "fenced": matches!(role, Role::Fenced | Role::Detached),
        "node": map::of_server().ok().flatten().map(|map| map.me),
        "port": server::port(),
        "postgresql": server::version(),
    })]
}

/// One row for each primary, standby and witness, with this server's Raft state in its own row.
pub fn members() -> Vec<Value> {
    if !is_updated() {
        return Vec::new();
    }
    query(
        "SELECT s.node, s.member, s.role, s.machine, s.reachable, s.in_sync, s.lag_bytes, s.detail,
            concat(s.host, ':', s.port, CASE WHEN s.is_here THEN ' (this server)' END) AS address,
            CASE WHEN NOT s.reachable THEN 'unreachable' WHEN s.in_sync THEN 'in sync' WHEN NOT s.in_sync THEN 'out of sync' ELSE 'up' END AS state,
            CASE WHEN s.member = r.leader AND s.reachable THEN 'leader' WHEN s.voter THEN 'voter' ELSE 'learner' END AS raft,
            CASE WHEN s.role = 'primary' AND count(*) OVER (PARTITION BY s.node) > 1 THEN s.failover_safe END AS failover_safe,
            CASE WHEN s.role = 'primary' THEN s.epoch END AS epoch,
            CASE WHEN s.is_here THEN 2 * count(*) FILTER (WHERE s.voter AND s.reachable) OVER () > cardinality(r.voters) END AS quorum,
            own.*
        FROM orochi.replication_status() s CROSS JOIN orochi.raft_node_status() r
        LEFT JOIN LATERAL (SELECT r.term, r.last_entry, r.applied, r.role = 'leader' AS is_leader, r.leader IS NOT NULL AS has_leader) own ON s.is_here
        ORDER BY s.node, s.role, s.member",
    )
}

/// Co-located shards count once, because they move together.
pub fn shard_balance() -> Vec<Value> {
    let Some(map) = map::of_server().or_raise() else { return Vec::new() };
    let placements = || map.groups.values().flatten();
    Vec::from_iter(map.nodes.iter().map(|node| {
        let shards = placements().filter(|holder| **holder == node.id).count();
        json!({
            "node": node.id,
            "shards": shards,
            "share": shards as f64 / placements().count().max(1) as f64,
            "state": if map.moves.drained.contains(&node.id) { "drained" } else { "active" },
        })
    }))
}

/// The queue, then so many ended moves, newest first.
fn moves(ended: usize) -> Vec<Value> {
    let Some(map) = map::of_server().or_raise() else { return Vec::new() };
    let row = |listed: &Move, state: &str, error: Option<&String>| {
        let (shard, route) = match &listed.resharding {
            None => (Some(listed.shard), format!("{} → {}", listed.source, listed.target)),
            Some(resharding) => (None, format!("{} → {} shards", resharding.table, resharding.shards)),
        };
        json!({"group": listed.group, "shard": shard, "route": route, "bytes": listed.bytes, "state": state, "error": error})
    };
    let queue =
        map.moves.queue.iter().map(|listed| row(listed, listed.started_at.map_or("queued", |_| "running"), None));
    let history = map.moves.history.iter().rev().take(ended).map(|(listed, ending)| match &ending.result {
        MoveResult::Done { .. } => row(listed, "done", None),
        MoveResult::Cancelled => row(listed, "cancelled", None),
        MoveResult::Failed { message, .. } => row(listed, "failed", Some(message)),
    });
    queue.chain(history).collect()
}

pub fn recent_moves() -> Vec<Value> {
    moves(RECENT_MOVES)
}

pub fn moves_by_state() -> Vec<Value> {
    let all = moves(usize::MAX);
    Vec::from(["queued", "running", "done", "failed", "cancelled"].map(|state| {
        let sizes = all.iter().filter(|row| row["state"] == state).filter_map(|row| row["bytes"].as_u64());
        json!({"state": state, "moves": sizes.clone().count(), "bytes": sizes.sum::<u64>()})
    }))
}

/// A condition that accepts the objects of an owner if the current user may monitor them.
pub fn visible_to_user(owner: &str) -> String {
    format!(
        "({} OR pg_has_role({}::oid, {owner}, 'USAGE'))",
        server::user_is_monitor(),
        server::current_user().to_u32()
    )
}

/// Without options and error texts, which can hold credentials and message contents.
pub fn pipelines() -> Vec<Value> {
    // Version 0.1.0 had none.
    if !catalog::relation_exists(Some("orochi"), "pipelines") {
        return Vec::new();
    }
    let lag =
        if is_updated() { "SELECT sum(lag) FROM orochi.pipeline_lag(p.pipeline_id)" } else { "SELECT NULL::bigint" };
    let sql = format!(
        "SELECT current_database() AS database, p.name AS pipeline, p.source_type, p.target::text, p.status, s.rows, s.rejected,
            p.status = 'running' AS running, p.status IN ('failing', 'incomplete') AS failing,
            CASE WHEN p.source_type = 'kafka' THEN l.lag END AS lag_messages, CASE WHEN p.source_type <> 'kafka' THEN l.lag END AS lag_bytes,
            extract(epoch FROM clock_timestamp() - s.last_message_at) AS idle
        FROM orochi.pipelines p, orochi.pipeline_stats(p.pipeline_id) s, LATERAL ({lag}) l(lag) WHERE {} ORDER BY failing DESC, p.name",
        visible_to_user("p.owner")
    );
    server::as_superuser(|| hosted::locally(|| query(&sql)))
}

/// Without connection strings and error texts.
pub fn mirrors() -> Vec<Value> {
    let sql = "SELECT current_database() AS database, name AS mirror, status, tables, tables_ready, rows_copied, changes, lag_bytes, retained_wal_bytes,
            extract(epoch FROM lag) AS lag_seconds, date_trunc('second', lag) AS lag, status = 'streaming' AS streaming, status IN ('waiting', 'failing', 'failed') AS failing
        FROM orochi_internal.local_mirrors WHERE status <> 'cut over' ORDER BY failing DESC, name";
    if crate::mirror::is_installed() { query(sql) } else { Vec::new() }
}

pub fn health() -> Vec<Value> {
    query("SELECT * FROM orochi.health() WITH ORDINALITY ORDER BY status = 'ok', status = 'warn', ordinality")
}
