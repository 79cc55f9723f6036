//! Garbage collection of unreferenced objects.
//!
//! Stripe descriptors determine which objects are in use, so scanning them suffices after a crash, rollback, TRUNCATE,
//! DROP TABLE or rewrite. Once no snapshot can see a descriptor, its objects are recorded with the current LSN. They
//! are deleted when `orochi.object_keep_minutes` have passed, no backup is older, all standbys have
//! reached that LSN, and no copy of the database references them ([`holders`]).

use super::retention::{self, EXPIRED};
use super::{holders, publisher};
use crate::columnar::store::Store;
use crate::columnar::{am, stripe};
use crate::objects::client::Objects;
use crate::objects::{blob, fault::Fault, fault::FaultExt, settings as objects};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::storage::locks;
use crate::pg::transaction::horizon;
use crate::pg::{LockMode, OpenRel, server, spi};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::{detached, needs};
use std::time::{Duration, Instant};

const JOB: &str = "objects";
/// After deleting for this long, the cleaner yields to other databases.
const TIME_SLICE: Duration = Duration::from_secs(10);
/// Requests are sequential, and each may take a minute.
const STALL_LIMIT: Duration = Duration::from_secs(300);
/// Objects that are deleted in one transaction.
const BATCH: i64 = 100;
/// A key that no object has. A copy of a database queues it for a group that it may not delete, but has to retain.
const RETENTION_MARKER: &str = "retained";

/// Registers the job. Once, in `_PG_init`.
pub fn register() {
    jobs::register(JobSpec { name: JOB, interval: objects::cleanup_interval, stall_limit: STALL_LIMIT, run: schedule });
    detached::register(JOB, clean);
    needs::register(|| has_work().then(objects::cleanup_interval));
}

/// Called by the maintenance worker, so it must not contact the object store.
fn schedule(_context: &JobContext) -> Result<JobReport, JobError> {
    if server::transaction(has_work) {
        detached::request(JOB);
    }
    Ok(JobReport::default())
}

fn has_work() -> bool {
    objects::are_complete()
        && holders::table().is_some()
        && (!groups().is_empty() || publisher::unvisited().iter().any(|other| !other.connectable))
}

fn clean(context: &JobContext) -> JobReport {
    let mut report = JobReport::default();
    // health() says why the object store cannot be reached.
    if !server::transaction(has_work) || crate::objects::client::probe().is_err() {
        return report;
    }
    publisher::publish_others(context, |other| !other.connectable);
    if server::transaction(groups).is_empty() {
        return report;
    }
    for group in server::transaction(groups) {
        if context.should_stop() {
            return report;
        }
        context.attempt("looking for unused objects", || queue_unused(&group));
        context.progress();
    }
    // This database's list releases no group until the others have published theirs.
    if server::transaction(has_expired_objects) {
        publisher::publish_others(context, |_| true);
    }
    // Publish this database's list before deleting anything.
    if !publisher::publish_own(context) {
        return report;
    }
    let started = Instant::now();
    while !context.should_stop()
        && !objects::is_read_only()
        && !report.more
        && server::transaction(has_expired_objects)
        && publisher::publish_others(context, |_| true)
        && let Some(deleted @ 1..) = context.attempt("deleting unused objects", || delete_some(context))
    {
        report.work_done += deleted;
        report.more = started.elapsed() >= TIME_SLICE;
        context.progress();
    }
    report
}

/// Objects that one move has stored.
struct Group {
    id: i64,
    chunk: Oid,
    live: Option<Vec<i64>>,
    /// Copies of a database inherit its groups, but only the database that stored the objects deletes them.
    is_own: bool,
    /// Some of its objects are queued for deletion.
    is_queued: bool,
}

fn groups() -> Vec<Group> {
    let query = "SELECT g.group_id, g.chunk, g.live, g.database = d.oid,
            pg_catalog.lpad(pg_catalog.to_hex(g.group_id), 16, '0') IN (SELECT DISTINCT pg_catalog.split_part(u.key, '/', 3) FROM orochi_internal.unused_object u)
        FROM orochi_internal.object_group g
        JOIN pg_catalog.pg_database d ON d.datname = pg_catalog.current_database() ORDER BY g.made_at";
    spi::rows(query, &[], |row| {
        let (is_own, is_queued) = (row.value(4), row.value(5));
        Some(Group { id: row.value(1), chunk: row.value(2), live: row.get(3), is_own, is_queued })
    })
}

/// Queues a group's unreferenced objects for deletion. A chunk that is being moved or rewritten is left for the next run.
fn queue_unused(group: &Group) {
    if !locks::try_lock_relation(group.chunk, LockMode::ShareUpdateExclusive) {
        return;
    }
    let table = OpenRel::locked(group.chunk);
    let live = table.as_ref().map_or_else(Vec::new, |table| in_use(table, group.id as u64));
    // An unused group is listed again once its queued objects are deleted, which finds any upload that arrived late.
    if group.live.as_ref() == Some(&live) && (!live.is_empty() || group.is_queued) {
        return;
    }
    if table.is_none() && has_changed_owner(group) {
        return;
    }
    let prefix = blob::group_prefix(group.id as u64);
    let unused = if group.is_own {
        unused(group.id as u64, &live)
    } else {
        let is_released_now = live.is_empty() && group.live.as_ref() != Some(&live);
        Ok(is_released_now.then(|| format!("{prefix}{RETENTION_MARKER}")).into_iter().collect())
    };
    let unused = unused.map_err(|fault| fault.at("could not list objects".into())).or_raise();
    if let Some(table) = &table {
        // Cancel standby queries that may still need the objects.
        horizon::log_recovery_conflict_at_horizon(table.rel());
    }
    let note =
        "INSERT INTO orochi_internal.unused_object (key, unused_lsn) SELECT k, pg_catalog.pg_current_wal_insert_lsn()
        FROM pg_catalog.unnest($1) k ON CONFLICT DO NOTHING";
    // After a failed move, only uploads that were in flight can still arrive.
    let forget =
        "DELETE FROM orochi_internal.object_group WHERE group_id = $1 AND unused_at < now() - interval '5 minutes'
        AND NOT EXISTS (SELECT FROM orochi_internal.unused_object u WHERE pg_catalog.starts_with(u.key, $2))";
    let remember = "UPDATE orochi_internal.object_group SET live = $2, unused_at = CASE WHEN $2 = '{}' THEN COALESCE(unused_at, now()) END
        WHERE group_id = $1 AND (live IS DISTINCT FROM $2 OR (unused_at IS NULL) <> ($2 <> '{}'))";
    let is_over = live.is_empty() && unused.is_empty();
    if !unused.is_empty() {
        spi::run_with(note, &[unused.into()]);
    }
    spi::run_with(remember, &[group.id.into(), live.into()]);
    if is_over {
        spi::run_with(forget, &[group.id.into(), prefix.into()]);
    }
}

/// Whether a shard move has changed the group's ownership since it was listed.
fn has_changed_owner(group: &Group) -> bool {
    let query = "SELECT NOT EXISTS (SELECT FROM orochi_internal.object_group WHERE group_id = $1 AND chunk = $2 AND (database <> 0 OR NOT $3) FOR UPDATE SKIP LOCKED)";
    spi::execute_one(query, &[group.id.into(), group.chunk.into(), group.is_own.into()]) == Some(true)
}

/// The stripes of a group that are still readable, or could be after a crash.
fn in_use(table: &OpenRel, group: u64) -> Vec<i64> {
    let store = am::is_columnar(table.rel()).then(|| Store::open(table.rel())).flatten();
    let found = store.map(|store| stripe::cold_blobs_in_use(&store).or_raise()).unwrap_or_default();
    let mut numbers: Vec<_> =
        found.iter().filter(|cold| cold.group == group).map(|cold| i64::from(cold.number)).collect();
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

/// Keys of the objects of a group that belong to none of its `live` stripes.
fn unused(group: u64, live: &[i64]) -> Result<Vec<String>, Fault> {
    let (prefix, mut after, mut unused) = (blob::group_prefix(group), None::<String>, Vec::new());
    loop {
        let found = Objects::default().list(&prefix, after.as_deref())?;
        let Some(last) = found.last() else { return Ok(unused) };
        after = Some(last.key.clone());
        let is_live = |key: &str| {
            let number = key.strip_prefix(&prefix).and_then(blob::number);
            number.is_none_or(|number| live.contains(&i64::from(number)))
        };
        unused.extend(found.into_iter().map(|object| object.key).filter(|key| !is_live(key)));
    }
}

fn has_expired_objects() -> bool {
    let query = format!("SELECT EXISTS (SELECT FROM orochi_internal.unused_object u WHERE {EXPIRED})");
    spi::execute_one(&query, &[retention::keep_minutes()]) == Some(true)
}

/// Deletes expired objects that no other database holds; returns how many.
fn delete_some(context: &JobContext) -> u64 {
    let query = format!(
        "SELECT u.key FROM orochi_internal.unused_object u WHERE {EXPIRED} AND pg_catalog.split_part(u.key, '/', 3) <> ALL ($3)
        ORDER BY u.unused_at LIMIT $2"
    );
    let keys: Vec<String> =
        spi::column(&query, &[retention::keep_minutes(), BATCH.into(), holders::held_by_others().into()]);
    for key in &keys {
        let fail = |fault: Fault| -> OrochiError { fault.at(format!("could not delete object \"{key}\"")) };
        Objects::default().delete(key).map_err(fail).or_raise();
        context.progress();
    }
    let count = keys.len() as u64;
    spi::run_with("DELETE FROM orochi_internal.unused_object WHERE key = ANY ($1)", &[keys.into()]);
    count
}
