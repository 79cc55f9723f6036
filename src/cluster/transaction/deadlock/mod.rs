//! Distributed deadlock detection, for wait cycles that no single server can see.
//!
//! Each node's maintenance worker collects the wait-for edges of all nodes and cancels the victims among its own
//! sessions. Victim selection ([`graph`]) is deterministic, so all nodes agree.

pub mod graph;

use super::waits;
use crate::cluster::metadata::map::{self, ClusterMap, Node, NodeId, Version};
use crate::cluster::transport::{self, budget, failover};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, database};
use crate::pg::spi;
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use graph::{Process, Report};
use pgrx::prelude::*;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The default of `deadlock_timeout`.
const PERIOD: Duration = Duration::from_secs(1);
const STALL_LIMIT: Duration = Duration::from_secs(60);
/// A node that could not be asked is skipped for this long, and for three times what the attempt took, unless it fails over.
const UNREACHABLE_NODE_BACKOFF: Duration = Duration::from_secs(5);

/// Whether any session of this database waits for a lock.
const WAITS: &str = "SELECT EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = pg_catalog.current_database())";

/// A node's edges. The lock for chunk creation is released before its transaction ends, so its waiters count only while
/// the chunk maker is blocked. New waits do not count: DDL that waits at its gates forms brief cycles, and resolves them itself.
const REPORT: &str = "SELECT 'link ' || link FROM orochi_internal.links() link
    UNION ALL SELECT pg_catalog.format('wait %s %s %s', a.pid, blocker, (extract(epoch FROM a.xact_start) * 1000000)::bigint)
    FROM pg_catalog.pg_stat_activity a, pg_catalog.unnest(pg_catalog.pg_blocking_pids(a.pid)) blocker
    WHERE a.wait_event_type = 'Lock' AND a.datname = pg_catalog.current_database()
        AND a.pid IN (SELECT pid FROM pg_catalog.pg_locks WHERE waitstart < pg_catalog.clock_timestamp() - interval '200 ms')
        AND (NOT EXISTS (SELECT FROM pg_catalog.pg_locks l WHERE l.pid = a.pid AND NOT l.granted AND l.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND l.locktype = 'object')
            OR EXISTS (SELECT FROM pg_catalog.pg_stat_activity m WHERE m.backend_type = 'orochi chunk maker' AND m.wait_event_type = 'Lock'))";

/// The waiters that are preferred as victims. Older nodes would choose other ones.
const DDL_WAITERS: &str =
    " UNION ALL SELECT 'ddl ' || pid FROM pg_catalog.pg_locks WHERE NOT granted AND locktype = 'relation'
    AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')";

thread_local! {
    /// The victims of the previous run. Nodes are queried one after the other, so a cycle may be spurious and has to be
    /// seen twice.
    static SUSPECTS: RefCell<BTreeSet<Process>> = const { RefCell::new(BTreeSet::new()) };
    static SKIPPED_UNTIL: RefCell<Vec<(Node, Instant)>> = const { RefCell::new(Vec::new()) };
}

pub fn register() {
    crate::pg::server::shmem::register(&waits::AREA);
    jobs::register(JobSpec { name: "deadlocks", interval: || PERIOD, stall_limit: STALL_LIMIT, run });
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let Some(map) = map::current().ok().flatten().filter(|_| !server::in_recovery()) else {
        return Ok(JobReport::default());
    };
    context.attempt("detecting deadlocks on node connections", budget::end_deadlocks);
    // A victim waits for another node or for a local lock.
    let has_waiters = || {
        !database::is_other_than(&map.database)
            && (waits::has_stalled() || spi::one::<bool>(spi::prepared(WAITS, &[]), &[]) == Some(true))
    };
    if !server::transaction(has_waiters) {
        SUSPECTS.take();
        return Ok(JobReport::default());
    }
    let victims = failover::without_waiting(|| collect(context, &map)).victims();
    let before = SUSPECTS.replace(victims.clone());
    let confirmed: Vec<_> = victims.intersection(&before).filter(|(node, _)| *node == map.me).collect();
    for (_, session) in &confirmed {
        waits::mark(*session);
        context.attempt("resolving a distributed deadlock", || {
            spi::run_with("SELECT pg_catalog.pg_cancel_backend($1)", &[(*session).into()]);
        });
    }
    Ok(JobReport { work_done: confirmed.len() as u64, more: false })
}

/// The wait-for graph of the reachable nodes. A cycle in a part of the graph is a deadlock all the same.
fn collect(context: &JobContext, map: &ClusterMap) -> Report {
    let mut report = Report::default();
    let mut skipped = SKIPPED_UNTIL.take();
    skipped.retain(|(_, until)| *until > Instant::now());
    for node in &map.nodes {
        let began = Instant::now();
        if skipped.iter().all(|(other, _)| other != node)
            && context
                .attempt("detecting distributed deadlocks", || query_node(map, node.id, &mut report).or_raise())
                .is_none()
        {
            skipped.push((node.clone(), Instant::now() + UNREACHABLE_NODE_BACKOFF + 3 * began.elapsed()));
        }
        context.progress();
    }
    SKIPPED_UNTIL.set(skipped);
    report
}

fn query_node(map: &ClusterMap, node: NodeId, report: &mut Report) -> Result<(), OrochiError> {
    let ddl_waiters = if map.cluster_version >= Version::V4 { DDL_WAITERS } else { "" };
    for line in transport::node_query::run(map, node, &format!("{REPORT}{ddl_waiters}"), &[])? {
        report.add(node, &line);
    }
    Ok(())
}

/// For each connection to another node the session, the node, and the process there.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.links() RETURNS SETOF text
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
REVOKE EXECUTE ON FUNCTION orochi_internal.links() FROM PUBLIC;
"#)]
fn links() -> SetOfIterator<'static, String> {
    SetOfIterator::new(waits::all().into_iter().map(|(session, node, process)| format!("{session} {node} {process}")))
}
