//! Publishes a database's [holder list](super::holders) from a background task.
//!
//! A database without a maintenance worker cannot protect its objects itself: it may be closed to connections, or have been copied a
//! moment ago. So the worker of another database on the server publishes the list for it.

use super::holders::{self, Renewal};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::server::database::{self, Database};
use crate::pg::server::shmem::Area;
use crate::pg::{LockMode, server};
use crate::workers::{self, jobs::JobContext};
use pgrx::prelude::*;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering::Relaxed};

const PUBLISHER: BackgroundTask =
    BackgroundTask { kind: c"orochi tier publisher", function: c"orochi_publish_holder_main" };
/// Microseconds for which a visit to a database is not repeated: an hour.
const VISIT_INTERVAL: i64 = 3_600_000_000;
/// With more databases than this, some are visited more often.
const MAX_VISITS: usize = 1024;

pub static VISITS: Area<Visits> = Area::new(c"orochi holder visits");

/// The database and time of the latest visits. Only the detached worker writes them.
pub struct Visits([(AtomicU32, AtomicI64); MAX_VISITS]);

impl Default for Visits {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Default::default()))
    }
}

fn visits() -> impl Iterator<Item = &'static (AtomicU32, AtomicI64)> {
    VISITS.get().into_iter().flat_map(|visits| &visits.0)
}

/// The other databases that are due for a visit. Only in a transaction.
pub fn unvisited() -> Vec<Database> {
    let (mut others, now) = (database::list(), workers::now());
    let recent = visits().filter(|(_, at)| (0..VISIT_INTERVAL).contains(&(now - at.load(Relaxed))));
    let recent = Vec::from_iter(recent.map(|(database, _)| Oid::from(database.load(Relaxed))));
    others.retain(|other| other.may_have_data && other.oid != database::current() && !recent.contains(&other.oid));
    others
}

/// The transactions that publish this database's list.
#[derive(Default)]
pub enum Publication {
    #[default]
    Lock,
    Prepare,
    Write(Renewal),
}

impl Publication {
    /// Runs the next step in the current transaction; true if another one has to follow.
    pub fn step(&mut self) -> bool {
        let Some(table) = holders::table() else { return false };
        let mut lock = pg_sys::LockRelId { relId: table, dbId: database::current() };
        let mode = LockMode::ShareUpdateExclusive.raw();
        match std::mem::take(self) {
            Self::Lock => {
                // Two publishers would overwrite each other's list. The next transaction's snapshot sees what the last one wrote.
                // SAFETY: within a transaction; an abort releases session locks too.
                unsafe { pg_sys::LockRelationIdForSession(&mut lock, mode) };
                *self = Self::Prepare;
                return true;
            }
            Self::Prepare => {
                if let Some(renewal) = holders::renewal() {
                    *self = Self::Write(renewal);
                    return true;
                }
            }
            Self::Write(renewal) => renewal.write(),
        }
        // SAFETY: the first step took this lock, and no step has failed since.
        unsafe { pg_sys::UnlockRelationIdForSession(&mut lock, mode) };
        false
    }
}

/// Entry point of the background task.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_publish_holder_main(_argument: Datum) {
    let mut publication = Publication::default();
    background_task::serve(|_, _| publication.step());
}

/// Publishes the list of the worker's own database; false if that failed.
pub fn publish_own(context: &JobContext) -> bool {
    let mut publication = Publication::default();
    loop {
        match context.attempt("publishing the holder list", || publication.step()) {
            Some(true) => {}
            finished => return finished.is_some(),
        }
    }
}

/// Publishes the lists of the selected other databases of this server; false if one may be missing.
pub fn publish_others(context: &JobContext, is_selected: impl Fn(&Database) -> bool) -> bool {
    let mut is_complete = true;
    for other in server::transaction(unvisited).into_iter().filter(is_selected) {
        is_complete &= !context.should_stop()
            && context.attempt("publishing the holder list of another database", || visit(other.oid)).is_some();
        context.progress();
    }
    is_complete
}

fn visit(other: Oid) {
    // A database that was dropped meanwhile needs nothing.
    if let Err(failure) = PUBLISHER.run_in(other, [0, 0])
        && let Some(name) = database::name(other)
    {
        failure.raise_as(format!("could not publish the holder list of database \"{name}\""));
    }
    if let Some((database, at)) = visits().min_by_key(|(_, at)| at.load(Relaxed)) {
        database.store(other.to_u32(), Relaxed);
        at.store(workers::now(), Relaxed);
    }
}
