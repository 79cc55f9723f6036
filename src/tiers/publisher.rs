//! Publishes a database's [holder list](super::holders) from a background task.
//!
//! A database without a maintenance worker cannot protect its objects itself: it may be closed to connections, or have been copied a
//! moment ago. So the worker of another database on the server publishes the list for it.

use super::holders::{self, Renewal};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server;
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::server::database::{self, Database};
use crate::workers::jobs::JobContext;
use pgrx::prelude::*;
use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

const PUBLISHER: BackgroundTask =
    BackgroundTask { kind: c"orochi tier publisher", function: c"orochi_publish_holder_main" };
/// A worker publishes the list of each other database at most this often.
const VISIT_INTERVAL: Duration = Duration::from_secs(3600);

thread_local! {
    static VISITED: RefCell<HashMap<Oid, Instant>> = RefCell::default();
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
        let mode = pg_sys::ShareUpdateExclusiveLock as pg_sys::LOCKMODE;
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
pub extern "C-unwind" fn orochi_publish_holder_main(_argument: pg_sys::Datum) {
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
    VISITED.with_borrow_mut(|visited| visited.retain(|_, at| at.elapsed() < VISIT_INTERVAL));
    let is_pending = |other: &Database| {
        other.may_have_data
            && other.oid != database::current()
            && !VISITED.with_borrow(|visited| visited.contains_key(&other.oid))
    };
    let mut is_complete = true;
    for other in server::transaction(database::list).into_iter().filter(is_pending).filter(is_selected) {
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
    VISITED.with_borrow_mut(|visited| visited.insert(other, Instant::now()));
}
