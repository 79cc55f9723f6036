//! Copies a held snapshot from a primary to its standby. Since cluster version 3.
//!
//! The primary keeps the snapshot and the table locks, so its WAL removes nothing that the standby's query needs.

use super::reader;
use super::tables::Tables;
use crate::cluster::failover::fence;
use crate::columnar::rewrites;
use crate::pg::catalog::{RelKind, relations};
use crate::pg::error::OrochiError;
use crate::pg::server::replication::{self, Lsn};
use crate::pg::server::{self, process, recovery};
use crate::pg::storage::locks::{self, Lock};
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::snapshot_guards::invalidate_catalog_snapshot;
use crate::pg::transaction::visible_set::ExportedSet;
use crate::pg::{LockMode, OidExt};
use pgrx::PgSqlErrorCode;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

const REPLAY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Of more relations, leaf partitions are not locked: the query may prune most chunks, and the lock table is small.
const MAX_LOCKED_RELATIONS: usize = 256;

/// A primary's answer, or why its standby cannot be used.
pub type Answer = Result<String, String>;

#[derive(Serialize, Deserialize)]
struct Exported {
    number: i64,
    visible: ExportedSet,
    /// The WAL up to here has all commits that the snapshot sees.
    timeline: u32,
    position: Lsn,
}

/// On the primary. The answer is the text for [`import`].
pub fn export(number: i64, snapshot: Snap, tables: Tables) -> Result<Answer, OrochiError> {
    fence::check()?;
    if Xid::top_if_assigned().is_some() {
        return Ok(Err("the transaction has written on the node".into()));
    }
    if let Err(reason) = lock(&tables) {
        return Ok(Err(reason.into()));
    }
    reader::extend(snapshot, || tables)?;
    let Some((visible, (timeline, _))) = ExportedSet::of(snapshot).zip(recovery::flushed()) else {
        return Ok(Err("a long transaction has too many subtransactions".into()));
    };
    let exported = Exported { number, visible, timeline, position: replication::flush_wal() };
    Ok(serde_json::to_string(&exported).map_err(|error| error.to_string()))
}

/// Takes all locks or none. It does not wait, because the query may not need them all.
fn lock(tables: &Tables) -> Result<(), &'static str> {
    const BUSY: &str = "a table is locked or being changed";
    if tables.is_open_ended {
        return Err(BUSY);
    }
    let (all, mut wanted) = (tables.relations(), Vec::new());
    for &relation in all {
        let class = relations::class(relation).ok_or(BUSY)?;
        if !relations::is_permanent(relation) {
            return Err("a table is unlogged");
        }
        if all.len() <= MAX_LOCKED_RELATIONS {
            // Replay would cancel the query if VACUUM truncated the TOAST relation, which stores a columnar table.
            wanted.extend([relation, class.reltoastrelid].into_iter().filter(|oid| oid.is_valid()));
        } else if !class.relispartition || RelKind::new(class.relkind) == RelKind::PARTITIONED_TABLE {
            wanted.push(relation);
        }
    }
    let Some(count) = wanted.iter().position(|oid| !locks::try_lock_relation(*oid, LockMode::AccessShare)) else {
        return Ok(());
    };
    wanted[..count].iter().for_each(|oid| Lock::relation(*oid).release(LockMode::AccessShare));
    Err(BUSY)
}

/// On the primary, after the import. From then on, recovery conflicts protect the standby's query even if this backend is lost.
pub fn confirm(snapshot: Snap) -> Answer {
    // SAFETY: the snapshot outlives its handle.
    match unsafe { rewrites::may_concern(snapshot.raw()) } {
        // Only the primary knows which table it was.
        true => Err("a table was converted to heap after the snapshot".into()),
        false => Ok(String::new()),
    }
}

/// On the standby, at the start of a transaction. Returns the snapshot and its number.
pub fn import(text: &str) -> Result<(i64, RetainedSnapshot), OrochiError> {
    let Exported { number, visible, timeline, position } =
        serde_json::from_str(text).map_err(|error| OrochiError::Internal(format!("invalid snapshot: {error}")))?;
    let has_replayed = || matches!(recovery::replayed(), (current, end) if current == timeline && end >= position);
    // An xmin could conflict with the WAL that is awaited.
    invalidate_catalog_snapshot();
    let deadline = Instant::now() + REPLAY_TIMEOUT;
    while !has_replayed() && server::in_recovery() {
        if recovery::is_paused() {
            return Err(refusal("WAL replay is paused."));
        }
        if Instant::now() > deadline {
            return Err(refusal("WAL replay is lagging."));
        }
        process::wait(POLL_INTERVAL);
    }
    let snapshot = visible.import().ok_or_else(|| refusal("The snapshot has too many transactions."))?;
    // A new primary does not know the snapshot, and may have removed its rows.
    if !server::in_recovery() || !has_replayed() {
        return Err(refusal("The node has failed over."));
    }
    Ok((number, snapshot))
}

fn refusal(detail: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not import the primary's snapshot".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: detail.into(),
        hint: Some("The query runs on the primary instead. Check orochi.replication_status()."),
    }
}
