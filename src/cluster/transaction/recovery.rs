//! Recovery of two-phase commit.
//!
//! As a participant, a node asks the coordinator about each prepared transaction that is orphaned or overdue. As a coordinator, it deletes the decisions that all
//! participants have applied. An answer counts only once the synchronous standby of the answering node has the WAL behind it.

use super::commit_order::{self, Bounds, OVERDUE};
use super::{decision, name, stamps, supervisor};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::transport::{self, credentials, failover, node_query, standby};
use crate::monitor::counters::{self, Counter};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, database, top_level, worker};
use crate::pg::session_state::Scoped;
use crate::pg::spi;
use crate::pg::transaction::subtransaction;
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::time::Duration;

/// Between runs. In-doubt transactions hold locks.
const PERIOD: Duration = Duration::from_secs(1);
/// A run takes milliseconds, but may wait some seconds for each node.
const STALL_LIMIT: Duration = Duration::from_secs(120);
/// Decisions that one run deletes.
const BATCH: i64 = 1_000;

/// The transactions that are older than `$1` seconds or than a clock correction, or have one of the ids `$2`.
const PREPARED: &str = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()
    AND (prepared NOT BETWEEN clock_timestamp() - $1::interval AND clock_timestamp() OR transaction::text = ANY (string_to_array($2, ','))) ORDER BY prepared";

const STILL_PREPARED: &str = "SELECT gid FROM pg_prepared_xacts WHERE gid = ANY (string_to_array($1, ','))";

/// This node's decisions, with a row for each participant.
const DECIDED: &str =
    "SELECT name, participant FROM (SELECT name, participants FROM orochi_internal.distributed_transaction
        WHERE decided_at < pg_catalog.clock_timestamp() - interval '5 seconds' LIMIT $1) t
    LEFT JOIN LATERAL pg_catalog.unnest(participants) participant ON true";

/// Waits for the named transaction if it is running. If the row is inserted, that transaction can never commit.
const ABORT_IF_UNDECIDED: &str =
    "INSERT INTO orochi_internal.distributed_transaction (name, is_committed, participants)
    VALUES ($1, false, '{}') ON CONFLICT (name) DO NOTHING RETURNING name";

pub struct Outcome {
    is_committed: bool,
    timestamp: Option<Bounds>,
}

pub fn register() {
    jobs::register(JobSpec { name: "transactions", interval: || PERIOD, stall_limit: STALL_LIMIT, run });
    needs::register(next_need);
}

/// The worker of a distributed database stays: other nodes may crash at any time.
fn next_need() -> Option<Duration> {
    let map = map::current().ok().flatten()?;
    (!database::is_other_than(&map.database)).then_some(PERIOD)
}

/// A copy of a node has no map, and must not resolve the prepared transactions.
fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let Some(map) = map::current().ok().flatten().filter(|_| !server::in_recovery()) else {
        return Ok(JobReport::default());
    };
    let is_here = !server::transaction(|| database::is_other_than(&map.database));
    if !is_here {
        return Ok(JobReport::default());
    }
    context.attempt("setting up the cluster role", || credentials::ensure_role().or_raise());
    supervisor::supervise();
    let attempt = |ask: &dyn Fn() -> Option<Outcome>| {
        context.progress();
        if context.should_stop() { None } else { context.attempt("resolving an in-doubt transaction", ask) }
    };
    let ended = if supervisor::is_running() { 0 } else { resolve_all(attempt) };
    let deleted = failover::without_waiting(|| delete_applied(context, &map));
    Ok(JobReport { work_done: ended + deleted, more: deleted >= BATCH as u64 })
}

/// Recovery must not wait for the orphans that it resolves, nor for a standby in a commit that cannot be cancelled. A crash may lose what it writes.
fn configure_transaction() {
    server::set_for_transaction(c"orochi.consistent_reads", c"off");
    server::set_for_transaction(c"synchronous_commit", c"off");
}

/// Ends the in-doubt transactions of this node whose outcome is known, and returns their number. `attempt` runs its argument in a transaction, and returns `None` on an error.
pub fn resolve_all(attempt: impl Fn(&dyn Fn() -> Option<Outcome>) -> Option<Option<Outcome>>) -> u64 {
    let Ok(Some(map)) = map::current() else { return 0 };
    let names = server::transaction(|| {
        let orphans: Vec<_> = commit_order::orphans().into_iter().map(|xid| xid.to_u32().to_string()).collect();
        let arguments = [OVERDUE.as_secs().to_string().into(), orphans.join(",").into()];
        server::with_system_names(|| {
            spi::column::<String>(spi::prepared(PREPARED, &[BuiltinType::Text; 2]), &arguments)
        })
    });
    let (mut unreachable, mut ended) = (Vec::new(), 0);
    for name in names {
        let Some(node) = name::coordinator(&name) else { continue };
        let may_ask = !unreachable.contains(&node);
        let find = || {
            configure_transaction();
            // `settle_transactions()` leaves its decision here.
            let settled = decision::read(&map, map.me, &name).or_raise();
            settled
                .map(|is_committed| Outcome { is_committed, timestamp: None })
                .or_else(|| may_ask.then(|| ask(&map, node, &name)).flatten())
        };
        match failover::without_waiting(|| attempt(&find)) {
            Some(Some(outcome)) => ended += u64::from(end(&name, outcome)),
            Some(None) => {}
            None => unreachable.push(node),
        }
    }
    counters::add(Counter::DistributedTransactionsRecovered, ended);
    ended
}

/// Whether the coordinator has committed a transaction; `None` while it is still running there.
fn ask(map: &ClusterMap, node: NodeId, name: &str) -> Option<Outcome> {
    server::set_for_transaction(c"lock_timeout", c"20ms");
    match subtransaction::attempt(|| node_query::run(map, node, ABORT_IF_UNDECIDED, &[name]).or_raise()) {
        Ok(_) => {}
        Err(failure) if subtransaction::is_locked(&failure) => return None,
        Err(failure) => {
            failure.raise_as(format!("could not get the outcome of transaction \"{name}\" from node {node}"))
        }
    }
    // A new statement sees what the previous one has waited for.
    let is_committed = decision::read(map, node, name).or_raise()?;
    let timestamp = is_committed.then(|| decision::timestamp(map, node, name).or_raise()).flatten();
    standby_barrier(map, node).or_raise();
    Some(Outcome { is_committed, timestamp })
}

fn standby_barrier(map: &ClusterMap, node: NodeId) -> Result<(), OrochiError> {
    if node == map.me { standby::barrier() } else { transport::to(node)?.standby_barrier() }
}

/// Finishes a prepared transaction; false if another process has done so.
fn end(name: &str, Outcome { is_committed, timestamp }: Outcome) -> bool {
    let statement =
        if is_committed { stamps::commit_statement(name, timestamp) } else { format!("ROLLBACK PREPARED '{name}'") };
    let statement = CString::new(statement).unwrap_or_default();
    let _recovering = Scoped::set(&stamps::IS_RECOVERING, true);
    worker::attempt(|| top_level::execute(&statement)).is_ok()
}

/// Deletes the decisions that no participant needs: each had prepared before the decision, and has finished since.
fn delete_applied(context: &JobContext, map: &ClusterMap) -> u64 {
    let decided = server::transaction(|| {
        configure_transaction();
        let query = spi::prepared(DECIDED, &[BuiltinType::Int8]);
        spi::rows(query, &[BATCH.into()], |row| Some((row.get::<String>(1)?, row.get::<i32>(2))))
    });
    let mut waiting: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    let mut names = Vec::new();
    for (name, participant) in decided {
        // A removed node resolves no transactions.
        if let Some(participant) = participant
            && map.node(participant as NodeId).is_some()
        {
            waiting.entry(participant as NodeId).or_default().push(name.clone());
        }
        names.push(name);
    }
    let mut kept = Vec::new();
    for (node, asked) in waiting {
        let what = "checking a participant for prepared transactions";
        let still = context.attempt(what, || match still_prepared(map, node, &asked) {
            // The cluster's health check reports this. As a worker error, the warning would outlast the outage.
            Err(error) if failover::is_unavailable(&error) => asked.clone(),
            found => found.or_raise(),
        });
        kept.extend(still.unwrap_or(asked));
        context.progress();
    }
    names.dedup();
    names.retain(|name| !kept.contains(name));
    if names.is_empty() {
        return 0;
    }
    let statement = "DELETE FROM orochi_internal.distributed_transaction WHERE name = ANY ($1)";
    let count = names.len() as u64;
    context.attempt("deleting records of completed distributed transactions", || {
        configure_transaction();
        spi::run_with(statement, &[names.into()]);
    });
    count
}

/// Which of these transactions a node has prepared and not ended.
fn still_prepared(map: &ClusterMap, node: NodeId, names: &[String]) -> Result<Vec<String>, OrochiError> {
    let found = node_query::run(map, node, STILL_PREPARED, &[&names.join(",")])?;
    standby_barrier(map, node)?;
    Ok(found)
}
