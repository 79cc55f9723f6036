//! Ends a mirror: locks out the source's writers, applies their last changes, and makes the targets ordinary tables.

mod contents;
mod review;

use super::catalog::{State, TableState};
use super::requests::{Kind, Request};
use super::session::{Session, report_activity};
use super::source::protection::{self, LockWatch};
use super::source::{LOCAL_LOCK_TIMEOUT, Source};
use super::target::Target;
use super::{errors, membership, verify};
use crate::pg::catalog::relations;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, worker};
use crate::pg::spi;
use crate::pg::transaction::subtransaction;
use pgrx::spi::quote_literal;
use review::Review;
use std::time::Duration;

/// How long the source's writers can be blocked. One that arrives makes the cutover fail in any case.
const MAX_BLOCKING: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Only compares.
    Preview,
    /// Makes only changes that a rollback undoes.
    Rehearsal,
    Cutover,
}

/// The request is answered by [`super::worker`], after it has cleaned up the source.
pub fn serve(session: &mut Session, request: &Request) {
    with_local_lock_timeout(session, |session| with_locked_source(session, request));
}

fn with_local_lock_timeout(session: &mut Session, body: impl FnOnce(&mut Session)) {
    worker::set(&[(c"lock_timeout", LOCAL_LOCK_TIMEOUT)]);
    let outcome = errors::attempt(|| body(session));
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
            spi::run(&format!("LOCK TABLE {}", relations::sql_name(Target::require(table))));
        });
    }
}

fn with_locked_source(session: &mut Session, request: &Request) {
    let locker = Source::connect(&session.endpoint);
    locker.run("BEGIN");
    let _watch = LockWatch::start(&session.endpoint, &locker, MAX_BLOCKING);
    if request.attempt(|| unless_evicted(|| lock_tables(session, &locker))).is_none() {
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
            notices.extend(Review::bring_over(session, &locker, Mode::Cutover).into_notices(&session.mirror));
            request.require_caller();
            require_no_writers(&locker);
            request.complete(&notices);
            session.mirror.update("state = 'cut over'", &[]);
        });
    };
    if request.attempt(|| unless_evicted(finish)).is_some() {
        session.mirror.state = State::CutOver;
    }
}

/// The [`LockWatch`] ends the connection that blocks a writer. Starting again would block the next one.
fn unless_evicted(body: impl FnOnce()) {
    match errors::attempt(body) {
        Err(error) if errors::is_source_disconnect(&error) => writers_remain().raise(),
        Err(error) => error.raise(),
        Ok(()) => {}
    }
}

/// Does all that a cutover would, without locking the source's tables, and rolls it back.
pub fn rehearse(session: &mut Session, request: &Request) {
    if !verify::mark_differing(session, request) {
        return;
    }
    report_activity("rehearsing the cutover");
    let rehearse = |session: &mut Session| {
        let (reader, _watch) = watched_reader(session);
        server::transaction(|| {
            let mut review = subtransaction::releasing_locks(|| {
                server::begin_writing();
                session.tables.iter().for_each(membership::release);
                Review::bring_over(session, &reader, Mode::Rehearsal)
            });
            review.check_tables(session, &reader);
            let verdict = "the cutover would succeed once the source has no writers".to_owned();
            request.complete(&[vec![verdict], review.into_notices(&session.mirror)].concat());
        });
    };
    with_local_lock_timeout(session, |session| _ = request.attempt(|| rehearse(session)));
}

/// The notices of a verification about all that a cutover would have to change. Needs a transaction.
pub fn preview(session: &Session) -> Vec<String> {
    let (reader, _watch) = watched_reader(session);
    Review::preview(session, &reader)
}

/// A transaction on the source that ends if it blocks another.
fn watched_reader(session: &Session) -> (Source, LockWatch) {
    let reader = Source::connect(&session.endpoint);
    reader.run("BEGIN");
    let watch = LockWatch::start(&session.endpoint, &reader, MAX_BLOCKING);
    (reader, watch)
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
    // The first mode waits for maintenance without blocking writers. The second never waits, so it cannot deadlock with them.
    let locks = |mode| {
        String::from_iter(session.mirrored().map(|it| format!("LOCK TABLE {} IN {mode};", it.definition.sql_source())))
    };
    let retries = format!(
        "BEGIN FOR attempt IN REVERSE 50..0 LOOP BEGIN {} EXIT; EXCEPTION WHEN lock_not_available THEN IF attempt = 0 THEN RAISE; END IF; PERFORM pg_sleep(0.1); END; END LOOP; END",
        locks("SHARE MODE NOWAIT")
    );
    match errors::attempt(|| {
        locker.run(&format!("{} DO {}", locks("SHARE UPDATE EXCLUSIVE MODE"), quote_literal(retries)))
    }) {
        Err(error) if errors::is_lock_conflict(&error) => writers_remain().raise(),
        Err(error) => error.raise(),
        Ok(_) => {}
    }
}

/// A blocked writer would go on after the cutover, and its changes would be lost. This also proves that the locks are still held.
fn require_no_writers(locker: &Source) {
    if locker.value(&protection::is_blocking("pg_backend_pid()"), &[]) {
        writers_remain().raise();
    }
}

fn writers_remain() -> OrochiError {
    let hint = "Stop the source's writers, and repeat the call.";
    errors::not_ready("cannot cut over while the source is being written to", "The mirror keeps running.", hint)
}
