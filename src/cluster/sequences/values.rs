//! The state behind `currval` and `lastval`, which a session shares with its participants without extra round trips.
//!
//! The coordinator sends its changes in the context of the next statement. A participant reports its own in INFO messages.
//! Like PostgreSQL's state, this is not transactional, and has one entry for each sequence that the session has used.

use crate::cluster::metadata::map::{self, Version};
use crate::pg::access::sequence::{self, Name};
use crate::pg::error::report::Report;
use crate::pg::pg_sys::Oid;
use pgrx::PgLogLevel;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The SQLSTATE of an INFO message that carries [`Changes`].
pub const SQLSTATE: &str = "00OS1";
/// A participant reports this many values of a statement at once, so that they survive its failure. The rest wait for the end of a query.
const EAGER_REPORTS: u64 = 16;

/// Since cluster version 2.
#[derive(Serialize, Deserialize)]
pub struct Changes {
    /// DISCARD SEQUENCES precedes the rest.
    discards: bool,
    values: Vec<(Name, i64)>,
    last: Last,
}

/// The sequence that `lastval` reads.
#[derive(Serialize, Deserialize)]
enum Last {
    Unchanged,
    Named(Name),
    Unavailable,
}

#[derive(Clone, Copy)]
struct Value {
    number: i64,
    /// PostgreSQL's own `currval` does not know it.
    is_remote: bool,
    version: u64,
}

thread_local! {
    /// Counts the changes.
    static VERSION: Cell<u64> = const { Cell::new(0) };
    static VALUES: RefCell<BTreeMap<u32, Value>> = const { RefCell::new(BTreeMap::new()) };
    /// With its version. The OID is invalid if this node lacks the sequence.
    static LAST: Cell<Option<(Oid, u64)>> = const { Cell::new(None) };
    static DISCARDED_AT: Cell<u64> = const { Cell::new(0) };
    /// In a participant, the versions at the start of the statement and at the last report.
    static REPORTED: Cell<Option<(u64, u64)>> = const { Cell::new(None) };
    static RECEIVED: RefCell<Vec<Changes>> = const { RefCell::new(Vec::new()) };
}

fn next_version() -> u64 {
    VERSION.set(VERSION.get() + 1);
    VERSION.get()
}

fn store(sequence: Oid, number: i64, is_remote: bool) {
    VALUES.with_borrow_mut(|all| all.insert(sequence.to_u32(), Value { number, is_remote, version: next_version() }));
}

pub fn record_nextval(sequence: Oid, number: i64, is_remote: bool) {
    LAST.set(Some((sequence, VERSION.get() + 1)));
    record_setval(sequence, number, is_remote);
}

pub fn record_setval(sequence: Oid, number: i64, is_remote: bool) {
    store(sequence, number, is_remote);
    if REPORTED.get().is_some_and(|(start, _)| VERSION.get() - start <= EAGER_REPORTS) {
        report();
    }
}

/// The result of `currval`, if PostgreSQL does not know it.
pub fn remote_value(sequence: Oid) -> Option<i64> {
    VALUES.with_borrow(|all| all.get(&sequence.to_u32()).filter(|value| value.is_remote).map(|value| value.number))
}

/// Whether PostgreSQL's own `currval` or `lastval` could be wrong.
pub fn has_remote_values() -> bool {
    last_sequence() == Some(Oid::INVALID) || VALUES.with_borrow(|all| all.values().any(|value| value.is_remote))
}

/// The sequence that `lastval` reads; `None` if only PostgreSQL knows.
pub fn last_sequence() -> Option<Oid> {
    LAST.get().map(|(sequence, _)| sequence)
}

/// `nextval` is about to run without being recorded.
pub fn forget_last_sequence() {
    LAST.take();
}

/// Raises nothing.
pub fn is_used() -> bool {
    VERSION.get() > 0
}

/// After DISCARD SEQUENCES.
pub fn discard() {
    VALUES.take();
    LAST.take();
    DISCARDED_AT.set(next_version());
}

/// Before a participant serves another session.
pub fn reset() {
    VALUES.take();
    LAST.take();
    DISCARDED_AT.take();
    REPORTED.take();
    VERSION.take();
}

/// The changes after version `known`, which is advanced.
pub fn changes_since(known: &Cell<u64>) -> Option<Changes> {
    if known.get() == VERSION.get() || map::cluster_version() < Version::V2 {
        return None;
    }
    let known = known.replace(VERSION.get());
    let values = VALUES.with_borrow(|all| {
        let changed = all.iter().filter(|(_, value)| value.version > known);
        changed.filter_map(|(oid, value)| Some((Name::of((*oid).into())?, value.number))).collect()
    });
    let last = match LAST.get() {
        Some((sequence, version)) if version > known => Name::of(sequence).map_or(Last::Unavailable, Last::Named),
        _ => Last::Unchanged,
    };
    Some(Changes { discards: DISCARDED_AT.get() > known, values, last })
}

fn apply(changes: Changes) {
    if changes.discards {
        sequence::discard();
        discard();
    }
    for (name, number) in changes.values {
        name.find().into_iter().for_each(|sequence| store(sequence, number, true));
    }
    match changes.last {
        Last::Unchanged => {}
        Last::Named(name) => LAST.set(Some((name.find().unwrap_or_default(), next_version()))),
        Last::Unavailable => LAST.set(Some((Oid::INVALID, next_version()))),
    }
}

/// Begins a statement in a participant.
pub fn adopt(changes: Option<Changes>) {
    changes.into_iter().for_each(apply);
    REPORTED.set(Some((VERSION.get(), VERSION.get())));
}

/// Whether [`report`] has work. Raises nothing.
pub fn has_unreported() -> bool {
    REPORTED.get().is_some_and(|(_, reported)| reported != VERSION.get())
}

/// Sends a participant's changes to its coordinator.
pub fn report() {
    let Some((start, reported)) = REPORTED.get() else { return };
    REPORTED.set(Some((start, VERSION.get())));
    if let Some(changes) = changes_since(&Cell::new(reported)) {
        let message = serde_json::to_string(&changes).unwrap_or_default();
        Report { sqlstate: SQLSTATE.into(), message, ..Report::default() }.emit(PgLogLevel::INFO);
    }
}

/// Queues a participant's report. Raises nothing.
pub fn receive(message: &str) {
    RECEIVED.with_borrow_mut(|received| received.extend(serde_json::from_str::<Changes>(message)));
}

/// Applies the queued reports, or drops those of a statement that is being rolled back.
pub fn apply_received() {
    RECEIVED.take().into_iter().filter(|_| crate::pg::server::in_transaction()).for_each(apply);
}
