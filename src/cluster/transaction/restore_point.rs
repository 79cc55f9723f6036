//! `orochi.create_restore_point`: a named position in every node's WAL at which distributed transactions are atomic.
//!
//! The points are written while no node can record a decision, and after the participants have applied the earlier ones. A distributed transaction is
//! therefore committed before the point on all of its nodes or on none. That includes DDL, so a point need not wait for DDL that is still running.
//!
//! A decision alone would not suffice: `resume_node()` finds the shards in the catalogs, before prepared transactions can be resolved.

use super::{ddl_lock, name};
use crate::cluster::failover::fence::peers::Peers;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::transport::{self, node_query};
use crate::monitor::backups;
use crate::monitor::health::{HealthRow, Status, findings};
use crate::objects;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server::{self, process};
use crate::pg::transaction::subtransaction;
use pgrx::prelude::*;
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// PostgreSQL's limit, in bytes.
const MAX_NAME_LENGTH: usize = 63;
/// For each node. Distributed commits queue behind the request.
const LOCK_TIMEOUT: &CStr = c"500ms";
/// For each node. Distributed commits wait meanwhile.
const PREPARED_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(30);

/// A move's cutover locks this table on all nodes until it has committed there. Waiting for it first keeps other commits from waiting too.
const LOCK_CUTOVER: &str = "LOCK TABLE orochi_internal.shard_cutover IN ROW SHARE MODE";
const LOCK: &str = "LOCK TABLE orochi_internal.distributed_transaction IN EXCLUSIVE MODE";
const PREPARED: &str = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
const RECORDED_PEERS: &str = "SELECT record::json ->> 'peers' FROM orochi_internal.node_identity";
const RESERVE: &str =
    "INSERT INTO orochi_internal.restore_point (name) VALUES ($1) ON CONFLICT DO NOTHING RETURNING name";
const RECORD: &str = "INSERT INTO orochi_internal.restore_point VALUES ($1, clock_timestamp(), $2::pg_lsn, pg_walfile_name($2::pg_lsn))
    ON CONFLICT (name) DO UPDATE SET created_at = excluded.created_at, lsn = excluded.lsn, wal_file = excluded.wal_file RETURNING wal_file";
const UNLIST: &str = "UPDATE orochi_internal.restore_point SET created_at = NULL, lsn = NULL, wal_file = NULL
    WHERE name = $1 AND lsn IS NOT NULL RETURNING name";

extension_sql_file!("restore_point.sql", name = "restore_points", requires = ["jobs"]);

#[pg_extern(sql = false)]
fn create_restore_point(
    name: NotNull<&str>,
) -> TableIterator<'static, (name!(node, i32), name!(timeline, i64), name!(lsn, i64), name!(wal_file, String))> {
    server::forbid_if_read_only(c"create_restore_point()");
    server::forbid_in_transaction_block(c"create_restore_point()");
    server::set_for_transaction(c"synchronous_commit", c"on");
    TableIterator::new(server::as_superuser(|| create(name.0)).or_raise())
}

#[pg_extern(sql = false)]
fn drop_restore_point(name: NotNull<&str>) {
    server::forbid_if_read_only(c"drop_restore_point()");
    server::as_superuser(|| unlist(name.0)).or_raise();
}

fn unlist(name: &str) -> Result<(), OrochiError> {
    let (map, mut exists) = (current_map()?, false);
    for node in &map.nodes {
        exists |= !node_query::run(&map, node.id, UNLIST, &[name])?.is_empty();
    }
    exists.ok_or_else(|| OrochiError::NoSuchObject {
        what: format!("restore point \"{name}\" does not exist"),
        hint: "orochi.restore_points lists them.",
    })
}

fn current_map() -> Result<Rc<ClusterMap>, OrochiError> {
    Ok(map::current()?.unwrap_or_else(|| Rc::new(map::alone([]))))
}

/// An LSN has the representation of a `bigint`.
fn create(name: &str) -> Result<Vec<(i32, i64, i64, String)>, OrochiError> {
    if !(1..=MAX_NAME_LENGTH).contains(&name.len()) {
        return Err(OrochiError::InvalidOption {
            what: format!("invalid restore point name \"{name}\""),
            hint: format!("Use 1 to {MAX_NAME_LENGTH} bytes."),
        });
    }
    reserve(name)?;
    ddl_lock::acquire_for_restore_point()?;
    let map = current_map()?;
    await_recorded_nodes(&map, name)?;
    let mut rows = Vec::new();
    for (node, lsn) in map.nodes.iter().zip(write_points(&map, name)) {
        let file = node_query::run(&map, node.id, RECORD, &[name, &lsn])?.concat();
        node_query::run(&map, node.id, "SELECT pg_switch_wal()::text", &[])?;
        let hex = |digits| i64::from_str_radix(digits, 16).ok();
        let position = lsn.split_once('/').and_then(|(high, low)| Some((hex(high)? << 32) | hex(low)?));
        let (timeline, position) = file.get(..8).and_then(hex).zip(position).ok_or_else(|| {
            OrochiError::Internal(format!("unexpected WAL position on node {}: \"{lsn}\" in \"{file}\"", node.id))
        })?;
        rows.push((node.id.cast_signed(), timeline, position, file));
    }
    // The operator needs the name when the database is gone.
    let message = format!("orochi: restore point \"{name}\" is complete on all nodes");
    pgrx::register_xact_callback(pgrx::PgXactCallbackEvent::Commit, move || log!("{message}"));
    Ok(rows)
}

/// Recovery stops at the first point of a name, so not even a failed attempt's name may be used again. The other nodes commit the reservation at once.
fn reserve(name: &str) -> Result<(), OrochiError> {
    if !transport::in_transaction().is_empty() {
        return Err(OrochiError::Unsupported {
            what: "cannot create a restore point in a transaction that has used other nodes".into(),
            hint: Some("Call create_restore_point() in a statement of its own."),
        });
    }
    let links = current_map()?.others().map(|node| transport::to_autocommit(node.id)).collect::<Result<Vec<_>, _>>()?;
    let mut is_new = true;
    for link in links {
        is_new &= link.execute(RESERVE, &[CString::new(name).ok()])? > 0;
    }
    if is_new && !node_query::run_here(RESERVE, &[name]).is_empty() {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: format!("restore point name \"{name}\" has been used before"),
        sqlstate: PgSqlErrorCode::ERRCODE_DUPLICATE_OBJECT,
        detail: "Recovery would stop at the earlier point, even if that was dropped or not completed.".into(),
        hint: Some("Choose another name."),
    })
}

/// After a restore, `resume_node()` expects the nodes of the newest identity record. The records follow a membership change within a second.
fn await_recorded_nodes(map: &ClusterMap, name: &str) -> Result<(), OrochiError> {
    // A standalone server has no record.
    if map::current()?.is_none() {
        return Ok(());
    }
    let expected: BTreeSet<NodeId> = map.nodes.iter().map(|node| node.id).collect();
    let deadline = Instant::now() + TIMEOUT;
    while let Some(peers) = newest_recorded_peers(map)? {
        let recorded: BTreeSet<NodeId> = peers.members.iter().filter_map(|peer| peer.node).collect();
        if recorded == expected {
            break;
        }
        if Instant::now() >= deadline {
            return Err(OrochiError::OperationFailed {
                what: format!("could not create restore point \"{name}\""),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                detail: format!("The cluster has the nodes {expected:?}, but a restore would expect {recorded:?}."),
                hint: Some("Check orochi.workers() on each node, then retry with another name."),
            });
        }
        process::wait(RETRY_INTERVAL);
    }
    Ok(())
}

fn newest_recorded_peers(map: &ClusterMap) -> Result<Option<Peers>, OrochiError> {
    let mut records: Vec<Peers> = Vec::new();
    for node in &map.nodes {
        for text in node_query::run(map, node.id, RECORDED_PEERS, &[])? {
            let peers = serde_json::from_str(&text).map_err(|error| {
                OrochiError::Internal(format!("invalid identity record on node {}: {error}", node.id))
            })?;
            records.push(peers);
        }
    }
    Ok(records.into_iter().max_by_key(|peers| peers.version))
}

/// Waits until the distributed transactions that each node has prepared so far have ended there. A timeout counts as a lock timeout.
fn await_prepared(map: &ClusterMap) -> Result<(), OrochiError> {
    if map.nodes.len() == 1 {
        return Ok(());
    }
    for node in &map.nodes {
        let mut pending = node_query::run(map, node.id, PREPARED, &[])?;
        pending.retain(|gid| name::coordinator(gid).is_some());
        let deadline = Instant::now() + PREPARED_TIMEOUT;
        while let Some(gid) = pending.first() {
            if Instant::now() >= deadline {
                return Err(OrochiError::OperationFailed {
                    what: format!("transaction \"{gid}\" is in doubt on node {}", node.id),
                    sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
                    detail: "A restore point requires that all nodes have applied the earlier commits.".into(),
                    hint: Some("Check orochi.health(). If its coordinator is lost, call orochi.settle_transactions()."),
                });
            }
            process::wait(POLL_INTERVAL);
            let prepared = node_query::run(map, node.id, PREPARED, &[])?;
            pending.retain(|gid| prepared.contains(gid));
        }
    }
    Ok(())
}

/// Returns each node's LSN. The rollback of the subtransaction releases the locks.
fn write_points(map: &ClusterMap, name: &str) -> Vec<String> {
    let on_all = |statement, parameters: &[&str]| -> Vec<String> {
        map.nodes.iter().map(|node| node_query::run(map, node.id, statement, parameters).or_raise().concat()).collect()
    };
    let write = || {
        // The locks would keep recovery from resolving an in-doubt transaction.
        await_prepared(map).or_raise();
        on_all(LOCK_CUTOVER, &[]);
        on_all(LOCK, &[]);
        await_prepared(map).or_raise();
        on_all("SELECT pg_create_restore_point($1)::text", &[name])
    };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match subtransaction::probe(|| server::with_setting(c"lock_timeout", Some(LOCK_TIMEOUT), write)) {
            Ok(positions) => return positions,
            Err(failure) if subtransaction::is_locked(&failure) && Instant::now() < deadline => {
                process::wait(RETRY_INTERVAL)
            }
            Err(failure) => failure.raise_as(format!("could not create restore point \"{name}\"")),
        }
    }
}

const OUTDATED: &str = "SELECT name,
        format('It is the oldest of %s restore points that are older than orochi.object_keep_minutes. Cold chunks that were dropped or moved since may be missing after a restore.', count(*) OVER ()),
        format('Call orochi.drop_restore_point(%L), or raise orochi.object_keep_minutes to the retention of your backups.', name)
    FROM orochi.restore_points WHERE created_at < clock_timestamp() - current_setting('orochi.object_keep_minutes')::interval ORDER BY created_at LIMIT 1";

/// Registered in `_PG_init`.
pub fn check_health(rows: &mut Vec<HealthRow>) {
    // The view is missing until the extension is updated.
    let has_view = || !findings("SELECT '', '', '' WHERE to_regclass('orochi.restore_points') IS NOT NULL").is_empty();
    // With `orochi_ctl backup`, objects outlive every point that can be restored.
    if objects::settings::are_complete() && backups::reach().is_zero() && has_view() {
        for [name, detail, hint] in findings(OUTDATED) {
            rows.push(HealthRow::new("restore points", Status::Warn, detail).object(name).hint(hint));
        }
    }
}
