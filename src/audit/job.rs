//! The maintenance job that imports the spool and applies retention.

use super::event::{Event, Outcome};
use super::spool::{self, Entry, Spool};
use super::{settings, table};
use crate::pg::server::{self, database};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use std::cell::Cell;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);
/// How soon an idle worker returns for operations that are still in progress.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
const STALL_LIMIT: Duration = Duration::from_secs(120);

thread_local! {
    /// When the table was last pruned, and with which settings.
    static PRUNED: Cell<Option<(Instant, (Duration, i32))>> = const { Cell::new(None) };
}

pub fn register() {
    jobs::register(JobSpec { name: "audit log", interval: || INTERVAL, stall_limit: STALL_LIMIT, run });
    needs::register(|| (!Spool::of(database::current()).is_empty() && table::exists()).then_some(RECHECK_INTERVAL));
}

fn run(_context: &JobContext) -> Result<JobReport, JobError> {
    let spool = Spool::of(database::current());
    if !spool.is_empty() {
        let imported = with_table(|| {
            let mut files = spool.read();
            files.retain(|(_, entries)| entries.iter().all(|entry| entry.event.result != Outcome::InProgress));
            files.iter().flat_map(|(_, entries)| entries).for_each(import);
            files
        });
        imported.iter().flatten().for_each(|(path, _)| spool::remove(path));
    }
    let limits = (settings::retention(), settings::EVENTS_PER_USER.get());
    if PRUNED.get().is_none_or(|(at, applied)| at.elapsed() > PRUNE_INTERVAL || applied != limits) {
        with_table(|| {
            table::prune();
            spool::remove_orphans(|| database::list().iter().map(|database| database.oid).collect());
        });
        PRUNED.set(Some((Instant::now(), limits)));
    }
    Ok(JobReport::default())
}

/// Runs `work` in a transaction, if the table exists.
fn with_table<T>(work: impl FnOnce() -> T) -> Option<T> {
    server::transaction(|| {
        // Rows must be durable before their files are removed, but this worker must not wait for an unreachable standby.
        server::set_for_transaction(c"synchronous_commit", c"local");
        table::exists().then(work)
    })
}

/// Also logs the results that no session has seen, after a crash or PREPARE TRANSACTION.
fn import(entry: &Entry) {
    let is_new = table::insert(&entry.event);
    if !entry.is_logged {
        let committed = Event { result: Outcome::Succeeded, ..entry.event.clone() };
        if is_new {
            entry.event.log();
        } else if table::contains(&committed) {
            committed.log();
        }
    }
}
