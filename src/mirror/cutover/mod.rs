//! Ends a mirror: locks out the source's writers, applies their last changes, and makes the targets ordinary tables.

mod contents;

use super::catalog::{State, TableState};
use super::definitions::Comparison;
use super::local::{self, join, script_entry};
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
use contents::Contents;
use pgrx::spi::quote_literal;
use std::time::Duration;

/// How long the source's writers can be blocked. One that arrives makes the cutover fail in any case.
const MAX_BLOCKING: Duration = Duration::from_secs(1);
/// In one message.
const MAX_LISTED_DIFFERENCES: usize = 2000;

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
            notices.extend(bring_over(session, &locker));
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

/// Makes all but the mirrored rows equal the source's, or fails with a script that does. Returns notices.
fn bring_over(session: &Session, source: &Source) -> Vec<String> {
    let Session { mirror, tables, .. } = session;
    let mut differences = dropped_tables(session, true);
    let mut comparison = Comparison::complete(mirror, tables, source);
    let mut notices = Vec::new();
    if differences.is_empty() {
        comparison.expire_contents();
        comparison.reconcile();
        let contents = Contents::compare(mirror, tables, source, true);
        (differences, notices) = (
            [comparison.differences(), contents.differences].concat(),
            [comparison.notices(), contents.notices].concat(),
        );
    }
    if !differences.is_empty() {
        let hint = "The mirror keeps running. Review and run these statements, or accept differences with orochi.ignore_mirror_definitions(), and repeat the call.";
        errors::not_ready(
            format!("cannot cut over mirror \"{}\" because definitions differ", mirror.name),
            script(differences),
            hint,
        )
        .raise();
    }
    // Last, because a default can make a sequence span the nodes.
    comparison.sequences().into_iter().for_each(|(theirs, ours)| contents::copy_sequence(source, theirs, ours));
    notices
}

/// The notices of a verification about all that a cutover would have to change. Needs a transaction.
pub fn preview(session: &Session) -> Vec<String> {
    let Session { mirror, tables, endpoint, control, .. } = session;
    let (comparison, reader) = (Comparison::complete(mirror, tables, control), Source::connect(endpoint));
    reader.run("BEGIN");
    let _watch = LockWatch::start(endpoint, &reader, MAX_BLOCKING);
    let contents = Contents::compare(mirror, tables, &reader, false);
    let differences = [dropped_tables(session, false), comparison.differences(), contents.differences].concat();
    let listed =
        (!differences.is_empty()).then(|| format!("definitions differ until the cutover:\n{}", script(differences)));
    listed.into_iter().chain(comparison.notices()).chain(contents.notices).collect()
}

fn script(mut entries: Vec<String>) -> String {
    let omitted = entries.len().saturating_sub(MAX_LISTED_DIFFERENCES);
    entries.truncate(MAX_LISTED_DIFFERENCES);
    entries.insert(0, "SET orochi.protect_mirrors = off; SET check_function_bodies = off;".into());
    join(entries.into_iter().chain((omitted > 0).then(|| format!("-- and {omitted} more"))), "\n")
}

/// Script entries for the copies of dropped tables. Only the user deletes rows, so `drops` applies to empty ones.
fn dropped_tables(session: &Session, drops: bool) -> Vec<String> {
    let mut entries = Vec::new();
    for table in session.tables.iter().filter(|table| table.state == TableState::Dropped) {
        let Some(name) = Target::find(table).map(relations::sql_name) else { continue };
        let is_empty =
            || Target::write(table, |target| local::holds(&format!("NOT EXISTS (SELECT FROM {})", target.sql), &[]));
        if !(drops && is_empty() && subtransaction::attempt(|| spi::run(&format!("DROP TABLE {name}"))).is_ok()) {
            let [mirror, source] = [&session.mirror.name, &table.source.sql()].map(quote_literal);
            let statements =
                format!("SELECT orochi.remove_mirror_tables({mirror}, ARRAY[{source}]);\nDROP TABLE {name} CASCADE");
            entries.push(script_entry(
                &format!("table {name} was dropped on the source: omit the DROP to keep its rows"),
                &statements,
            ));
        }
    }
    entries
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
