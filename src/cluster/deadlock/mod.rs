//! Sessions that wait for each other on different nodes: no server sees that by itself.
//!
//! The maintenance worker of each node asks all others who waits for whom, and cancels those of its own sessions that have to give up. All come to
//! the same result, for all go by the same rule ([`graph`]).

mod graph;

use crate::cluster::connection::{self, budget};
use crate::cluster::map::{self, ClusterMap};
use crate::cluster::waits;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, database};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use graph::{Process, Report};
use pgrx::prelude::*;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// As often as a server looks by default.
const PERIOD: Duration = Duration::from_secs(1);
const STALL_LIMIT: Duration = Duration::from_secs(60);
/// After a node could not be asked.
const PAUSE: Duration = Duration::from_secs(30);

/// Whether anybody waits for a lock here.
const WAITS: &str = "SELECT EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = pg_catalog.current_database())";

/// What a node tells. The turn to have a chunk made is given back before its transaction ends, so who waits for it is stuck only if the maker is.
const REPORT: &str = "SELECT 'link ' || link FROM orochi_internal.links() link
    UNION ALL SELECT pg_catalog.format('wait %s %s %s', a.pid, blocker, (extract(epoch FROM a.xact_start) * 1000000)::bigint)
    FROM pg_catalog.pg_stat_activity a, pg_catalog.unnest(pg_catalog.pg_blocking_pids(a.pid)) blocker
    WHERE a.wait_event_type = 'Lock' AND a.datname = pg_catalog.current_database()
        AND (NOT EXISTS (SELECT FROM pg_catalog.pg_locks l WHERE l.pid = a.pid AND NOT l.granted AND l.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND l.locktype = 'object')
            OR EXISTS (SELECT FROM pg_catalog.pg_stat_activity m WHERE m.backend_type = 'orochi chunk maker' AND m.wait_event_type = 'Lock'))";

thread_local! {
    /// Who had to give up at the last look. Nodes are asked one after the other, so what they tell together may never have been: it has to be so twice.
    static SUSPECTS: RefCell<BTreeSet<Process>> = const { RefCell::new(BTreeSet::new()) };
    static PAUSED_UNTIL: RefCell<Option<Instant>> = const { RefCell::new(None) };
}

pub fn register() {
    crate::pg::server::shmem::register(&waits::AREA);
    jobs::register(JobSpec { name: "deadlocks", interval: || PERIOD, stall_limit: STALL_LIMIT, run });
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let Some(map) = map::current().ok().flatten().filter(|_| !server::in_recovery()) else {
        return Ok(JobReport::default());
    };
    context.attempt("looking for sessions that keep others from finishing", || {
        budget::end_deadlocks().map_err(|error| OrochiError::Internal(error.to_string())).or_raise()
    });
    let is_paused = PAUSED_UNTIL.with_borrow(|until| until.is_some_and(|until| until > Instant::now()));
    // Who has to give up waits for another node, or for a lock of this one.
    let is_wanted = || {
        !database::is_other_than(&map.database)
            && (waits::has_stalled() || Spi::get_one::<bool>(WAITS) == Ok(Some(true)))
    };
    if is_paused || !server::transaction(is_wanted) {
        return Ok(JobReport::default());
    }
    let found = context.attempt("looking for deadlocks", || ask(&map).or_raise());
    context.progress();
    let Some(report) = found else {
        PAUSED_UNTIL.set(Some(Instant::now() + PAUSE));
        return Ok(JobReport::default());
    };
    let victims = report.victims();
    let before = SUSPECTS.replace(victims.clone());
    let certain: Vec<_> = victims.intersection(&before).filter(|(node, _)| *node == map.me).collect();
    for (_, session) in &certain {
        waits::mark(*session);
        context.attempt("ending a deadlock", || {
            Spi::run_with_args("SELECT pg_catalog.pg_cancel_backend($1)", &[(*session).into()])
                .map_err(|error| OrochiError::Internal(error.to_string()))
                .or_raise();
        });
    }
    Ok(JobReport { work_done: certain.len() as u64, more: false })
}

/// What all nodes tell.
fn ask(map: &ClusterMap) -> Result<Report, OrochiError> {
    let mut report = Report::default();
    let replies = map.others().map(|node| Ok((node.id, connection::to(node.id)?.query(REPORT, &[])?)));
    let replies = replies.collect::<Result<Vec<_>, OrochiError>>()?;
    let here = Spi::connect(|client| {
        let found = client.select(REPORT, None, &[])?;
        found.filter_map(|row| row.get::<String>(1).transpose()).collect::<Result<Vec<_>, spi::Error>>()
    });
    for line in here.map_err(|error| OrochiError::Internal(error.to_string()))? {
        report.add(map.me, &line);
    }
    for (node, reply) in replies {
        while let Some(answer) = reply.next()? {
            for row in 0..answer.rows() {
                answer.value(row, 0).and_then(|line| report.add(node, &line.to_string_lossy()));
            }
        }
    }
    Ok(report)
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
