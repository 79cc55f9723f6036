//! Ends a mirror: locks out the source's writers, applies their last changes, and makes the targets ordinary tables.

mod defaults;

use super::catalog::{State, TableState};
use super::local::{self, join};
use super::requests::{Kind, Request};
use super::session::{Session, report_activity};
use super::source::{LOCAL_LOCK_TIMEOUT, Source};
use super::target::Target;
use super::{errors, membership, verify};
use crate::pg::error::OrochiError;
use crate::pg::server::{self, worker};

/// The request is answered by [`super::worker`], after it has cleaned up the source.
pub fn serve(session: &mut Session, request: &Request) {
    worker::set(&[(c"lock_timeout", LOCAL_LOCK_TIMEOUT)]);
    let outcome = errors::attempt(|| with_locked_source(session, request));
    worker::set(&[(c"lock_timeout", c"0")]);
    if let Err(error) = outcome {
        if errors::is_lock_conflict(&error) {
            await_local_transactions(session);
        }
        error.raise();
    }
}

/// Waits while the source is unlocked, so that the next attempt does not lock it in vain.
fn await_local_transactions(session: &Session) {
    for table in session.mirrored() {
        server::transaction(|| {
            report_activity(format!("waiting for local transactions that use {}", table.source));
            Target::write(table, |target| local::run(&format!("LOCK TABLE {}", target.sql)));
        });
    }
}

fn with_locked_source(session: &mut Session, request: &Request) {
    let locker = Source::connect(&session.endpoint);
    if request.attempt(|| lock_tables(session, &locker)).is_none() {
        return;
    }
    session.catch_up();
    let finish = || {
        require_no_writers(&locker);
        let verify = || verify::locked(session, &locker);
        let mut notices = Vec::from_iter((request.kind == Kind::Cutover).then(verify));
        report_activity("cutting over");
        server::transaction(|| {
            session.tables.iter().for_each(membership::release);
            notices.extend(defaults::copy(session, &locker));
            request.require_caller();
            require_no_writers(&locker);
            request.complete(&notices);
            session.mirror.update("state = 'cut over'", &[]);
        });
    };
    if request.attempt(finish).is_some() {
        session.mirror.state = State::CutOver;
    }
}

fn lock_tables(session: &Session, locker: &Source) {
    report_activity("locking the source's tables");
    if let Some(table) = session.tables.iter().find(|table| table.state == TableState::Skipped) {
        let hint = "Repair it and call orochi.add_mirror_tables(), or leave it out with orochi.remove_mirror_tables().";
        errors::not_ready(
            format!("source table {} is not mirrored", table.source),
            table.problem.clone().unwrap_or_default(),
            hint,
        )
        .raise();
    }
    let locks = session.mirrored().map(|table| format!("LOCK TABLE {} IN SHARE MODE", table.definition.sql_source()));
    match errors::attempt(|| locker.run(&format!("BEGIN; {}", join(locks, "; ")))) {
        Err(error) if errors::is_lock_conflict(&error) => writers_remain().raise(),
        Err(error) => error.raise(),
        Ok(_) => {}
    }
}

/// A blocked writer would go on after the cutover, and its changes would be lost. This also proves that the locks are still held.
fn require_no_writers(locker: &Source) {
    let is_blocking = "EXISTS (SELECT FROM pg_locks WHERE NOT granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock') AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))";
    if locker.value(is_blocking, &[]) {
        writers_remain().raise();
    }
}

fn writers_remain() -> OrochiError {
    let hint = "Stop the source's writers, and repeat the call.";
    errors::not_ready("cannot cut over while the source is being written to", "The mirror keeps running.", hint)
}
