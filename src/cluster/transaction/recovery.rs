//! Ends what crashes have left: a job of the maintenance worker of every node.
//!
//! As a participant a node asks about each transaction that it has prepared and not heard about for a while, and does what has been decided. As the one who
//! decides it forgets what every participant has done.

use super::decision::done;
use super::name;
use crate::cluster::connection::{self, Link, credentials};
use crate::cluster::map::{self, ClusterMap, NodeId};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, database, top_level, worker};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use pgrx::prelude::*;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::rc::Rc;
use std::time::Duration;

/// How often the maintenance worker looks. What is in doubt holds locks.
const PERIOD: Duration = Duration::from_secs(1);
/// A look takes milliseconds, but each node may keep it waiting for some seconds.
const STALL_LIMIT: Duration = Duration::from_secs(120);
/// Transactions that one run ends or forgets.
const BATCH: i64 = 1_000;

/// What has been prepared here and should have been ended: who prepared it ends it within milliseconds.
const PREPARED: &str = "SELECT gid FROM pg_catalog.pg_prepared_xacts
    WHERE database = pg_catalog.current_database() AND gid LIKE 'orochi\\_%' AND prepared < pg_catalog.clock_timestamp() - interval '2 seconds'
    ORDER BY prepared LIMIT $1";

/// What was decided here, with each participant.
const DECIDED: &str =
    "SELECT name, participant FROM (SELECT name, participants FROM orochi_internal.distributed_transaction
        WHERE decided_at < pg_catalog.clock_timestamp() - interval '5 seconds' LIMIT $1) t
    LEFT JOIN LATERAL pg_catalog.unnest(participants) participant ON true";

/// Waits for the transaction that has this name, if it runs. Rows that come of it say that it will never commit.
const ASK: &str = "INSERT INTO orochi_internal.distributed_transaction (name, is_committed, participants)
    VALUES ($1, false, '{}') ON CONFLICT (name) DO NOTHING";

pub fn register() {
    jobs::register(JobSpec { name: "transactions", interval: || PERIOD, stall_limit: STALL_LIMIT, run });
    needs::register(next_need);
}

/// The worker of a distributed database stays: other nodes may crash at any time.
fn next_need() -> Option<Duration> {
    let map = map::current().ok().flatten()?;
    (!database::is_other_than(&map.database)).then_some(PERIOD)
}

/// A copy of a node has no map: what is prepared there is not its to end.
fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let Some(map) = map::current().ok().flatten().filter(|_| !server::in_recovery()) else {
        return Ok(JobReport::default());
    };
    let is_here = !server::transaction(|| database::is_other_than(&map.database));
    if !is_here {
        return Ok(JobReport::default());
    }
    context.attempt("setting up the cluster role", || credentials::ensure_role().or_raise());
    let ended = end_prepared(context, &map);
    let forgotten = forget_done(context, &map);
    Ok(JobReport { work_done: ended + forgotten, more: forgotten >= BATCH as u64 })
}

/// Asks about what is prepared here, and ends it.
fn end_prepared(context: &JobContext, map: &ClusterMap) -> u64 {
    let names = server::transaction(|| list(PREPARED, |row| row.get::<String>(1)));
    let mut silent = Vec::new();
    let mut ended = 0;
    for name in names {
        let Some(node) = name::decides(&name).filter(|node| !silent.contains(node)) else { continue };
        let what = "asking how a distributed transaction has ended";
        let answer = context.attempt(what, || is_committed(map, node, &name).or_raise());
        match answer {
            Some(is_committed) => ended += u64::from(end(&name, is_committed)),
            None => silent.push(node),
        }
        context.progress();
        if context.should_stop() {
            break;
        }
    }
    counters::add(Counter::DistributedTransactionsRecovered, ended);
    ended
}

/// What a node has decided.
fn is_committed(map: &ClusterMap, node: NodeId, name: &str) -> Result<bool, OrochiError> {
    let query = "SELECT 1 FROM orochi_internal.distributed_transaction WHERE name = $1 AND is_committed";
    if node == map.me {
        done(Spi::run_with_args(ASK, &[name.into()]));
        return Ok(done(Spi::get_one_with_args::<i32>(query, &[name.into()]).or_else(none)).is_some());
    }
    let link = connection::to(node)?;
    link.run("SET LOCAL lock_timeout = '2s'")?;
    let argument = [CString::new(name).ok()];
    link.execute(ASK, &argument)?;
    // A new statement sees what the one before has waited for.
    Ok(link.execute(query, &argument)? > 0)
}

/// No row is no error.
fn none<T>(error: spi::Error) -> Result<Option<T>, spi::Error> {
    if matches!(error, spi::Error::InvalidPosition) { Ok(None) } else { Err(error) }
}

/// Ends a transaction that is prepared here; false if somebody else has.
fn end(name: &str, is_committed: bool) -> bool {
    let verb = if is_committed { "COMMIT" } else { "ROLLBACK" };
    let statement = CString::new(format!("{verb} PREPARED '{name}'")).unwrap_or_default();
    worker::attempt(|| top_level::execute(&statement)).is_ok()
}

/// Forgets decisions that no participant needs any more: each had prepared before the decision, and has nothing prepared now.
fn forget_done(context: &JobContext, map: &ClusterMap) -> u64 {
    let decided =
        server::transaction(|| list(DECIDED, |row| Ok(row.get::<String>(1)?.map(|name| (name, row.get::<i32>(2))))));
    let mut waiting: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    let mut names = Vec::new();
    for (name, participant) in decided {
        // A node that was removed ends nothing any more.
        if let Ok(Some(participant)) = participant
            && map.node(participant as NodeId).is_some()
        {
            waiting.entry(participant as NodeId).or_default().push(name.clone());
        }
        names.push(name);
    }
    let mut kept = Vec::new();
    for (node, asked) in waiting {
        let what = "asking whether a node has ended distributed transactions";
        let still = context.attempt(what, || still_prepared(map, node, &asked).or_raise());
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
    context.attempt("forgetting distributed transactions", || done(Spi::run_with_args(statement, &[names.into()])));
    count
}

/// Which of these transactions a node has prepared and not ended.
fn still_prepared(map: &ClusterMap, node: NodeId, names: &[String]) -> Result<Vec<String>, OrochiError> {
    debug_assert!(node != map.me);
    let link: Rc<Link> = connection::to(node)?;
    // Names have no characters that an array would need quotes for.
    let list = CString::new(format!("{{{}}}", names.join(","))).ok();
    link.send("SELECT gid FROM pg_catalog.pg_prepared_xacts WHERE gid = ANY ($1::pg_catalog.text[])", &[list])?;
    let mut found = Vec::new();
    while let Some(answer) = link.next()? {
        for row in 0..answer.rows() {
            found.extend(answer.value(row, 0).map(|gid| gid.to_string_lossy().into_owned()));
        }
    }
    Ok(found)
}

fn list<T>(query: &str, read: impl Fn(pgrx::spi::SpiHeapTupleData) -> Result<Option<T>, spi::Error>) -> Vec<T> {
    done(Spi::connect(|client| {
        client.select(query, None, &[BATCH.into()])?.filter_map(|row| read(row).transpose()).collect()
    }))
}
