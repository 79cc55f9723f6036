//! Local checks that only matter in a cluster: a read-only primary, the secret, name resolution, lagging standbys and failed shard moves.

use super::Membership;
use crate::cluster::failover::fence::peers::Role;
use crate::cluster::metadata::map::moves::MoveResult;
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::cluster::sys::client::host_cache;
use crate::cluster::transport::credentials;
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::server;
use pgrx::spi::quote_literal;
use std::collections::BTreeSet;

/// Defaults that apply to the sessions of other nodes. A session that overrides the server's default can only see it in the files.
const READ_ONLY: &str = "SELECT 'setting ' || name, 'default_transaction_read_only is on, so the node is read-only and writes to its shards fail.',
        'Run: ALTER SYSTEM SET default_transaction_read_only = off; SELECT pg_reload_conf();'
    FROM pg_settings s WHERE name = 'default_transaction_read_only' AND CASE WHEN source IN ('default', 'configuration file', 'command line') THEN setting::bool
        ELSE (SELECT f.setting::bool FROM pg_file_settings f WHERE f.name = s.name AND f.applied LIMIT 1) END
    UNION ALL SELECT 'setting default_transaction_read_only',
        format('default_transaction_read_only is on for %s, so the node is read-only and writes to its shards fail.', target),
        format('Run: SET default_transaction_read_only = off; SET orochi.enable_ddl_propagation = off; ALTER %s RESET default_transaction_read_only;', target)
    FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase, pg_options_to_table(s.setconfig) o,
        coalesce(nullif(concat_ws(' IN ', 'ROLE ' || nullif(s.setrole, 0)::regrole, 'DATABASE ' || quote_ident(d.datname)), ''), 'ROLE ALL') target
    WHERE (s.setrole = 0 OR s.setrole = to_regrole('orochi_node')) AND (s.setdatabase = 0 OR d.datname = current_database())
        AND CASE o.option_name WHEN 'default_transaction_read_only' THEN o.option_value::bool END";

const LAGGING: &str = "SELECT 'standby ' || substr(application_name, 8),
        format('The standby lags by %s of WAL, which delays a failover.', pg_size_pretty(pg_current_wal_flush_lsn() - replay_lsn)),
        'Check the standby for paused replay, recovery_min_apply_delay, long queries, and a slow disk or network.'
    FROM pg_stat_replication WHERE application_name ~ '^orochi_[0-9]+$'
        AND pg_current_wal_flush_lsn() - replay_lsn > CASE WHEN replay_lag > interval '10 s' THEN 0 ELSE pg_size_bytes('256 MB') END";

const PAUSED: &str =
    "SELECT 'WAL replay', 'WAL replay is paused, so the standby lags.', 'Run: SELECT pg_wal_replay_resume();'
    WHERE CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END";

pub fn check(rows: &mut Vec<HealthRow>) {
    let Some(cluster) = Membership::current() else { return };
    if credentials::password().is_err() {
        let row = HealthRow::new("cluster secret", Status::Fail, "The cluster secret is unreadable or too short.");
        rows.push(row.hint("Make the file orochi_cluster/secret in the data directory readable, at least 32 characters long, and identical on all servers."));
    }
    rows.extend(host_cache::stale_names().map(|name| {
        let detail = "The host name does not resolve, so connections use its last known address.";
        HealthRow::new("name resolution", Status::Warn, detail)
            .object(name)
            .hint("Check the name servers and the host's record.")
    }));
    if server::in_recovery() {
        rows.extend(health::report("standby lag", Status::Warn, PAUSED));
        if cluster.me.role == Role::Primary {
            let row =
                HealthRow::new("read-only", Status::Fail, "The node's primary is in recovery, so it is read-only.");
            rows.push(row.hint("Promote it, unless a failover is in progress. Run: SELECT pg_promote();"));
        }
    } else if let Some(map) = map::current().ok().flatten().filter(|_| cluster.me.role == Role::Primary) {
        server::as_superuser(|| {
            rows.extend(health::report("read-only", Status::Fail, READ_ONLY));
            rows.extend(health::report("standby lag", Status::Warn, LAGGING));
        });
        check_moves(&map, rows);
    }
}

/// Reports the shards whose latest move failed within the past hour.
fn check_moves(map: &ClusterMap, rows: &mut Vec<HealthRow>) {
    let mut superseded = BTreeSet::from_iter(map.moves.queue.iter().map(|queued| (&queued.group, queued.shard)));
    let history = map.moves.history.iter().rev().filter(|(it, _)| it.resharding.is_none());
    for (ended, ending) in history.filter(|(it, _)| superseded.insert((&it.group, it.shard))) {
        let (MoveResult::Failed { message, .. }, Some(_)) = (&ending.result, map.node(ended.target)) else { continue };
        let query = format!(
            "SELECT true, table_name::text FROM orochi.distributed_tables WHERE colocation_group = {}
                AND timestamptz '2000-01-01 00:00+00' + interval '{} microseconds' > clock_timestamp() - interval '1 hour' ORDER BY 2 LIMIT 1",
            quote_literal(&ended.group),
            ending.at
        );
        let Some((_, table)) = health::query::<bool>(&query).pop() else { continue };
        let (shard, source, target) = (ended.shard, ended.source, ended.target);
        let error = if server::user_is_monitor() { format!(" Error: {message}") } else { String::new() };
        let detail = format!("The move from node {source} to node {target} failed.{error}");
        let hint = format!(
            "Fix the cause, then retry. Run: SELECT orochi.move_shard({}, {shard}, {target});",
            quote_literal(&table)
        );
        rows.push(
            HealthRow::new("shard move", Status::Warn, detail).object(format!("shard {shard} of {table}")).hint(hint),
        );
    }
}
