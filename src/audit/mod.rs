//! The audit log: who ran which administrative operation, when, and with what result.
//!
//! A transactional operation inserts its event into the [`table`] in its own transaction, so the event says "succeeded" exactly if the
//! operation has committed. Events that no transaction can carry go to the [`spool`]: failures, rollbacks, Raft changes, and whatever
//! happens on a standby or a full disk. The [`job`] moves them into the table. Readers combine both.
//!
//! There are no hooks: a session that runs no audited operation executes nothing of this module.

mod backend;
mod event;
mod job;
mod operation;
pub mod settings;
mod spool;
mod table;

pub use event::{Event, Events, Outcome};
pub use operation::{Effect, Operation, immediate, transactional};

use crate::pg::server::{self, database};
use spool::Spool;

/// Call once, in `_PG_init`.
pub fn init() {
    job::register();
}

/// This server's events in the current database, whatever the transaction's snapshot is.
pub fn read(is_wanted: impl Fn(&Event) -> bool) -> Events {
    // Events move from the spool to the table, so this order misses none.
    let spooled = Spool::of(database::current()).read().into_iter().flat_map(|(_, entries)| entries);
    let (running, ended): (Vec<_>, Vec<_>) =
        spooled.map(|entry| entry.event).partition(|event| event.result == Outcome::InProgress);
    let mut events = Events::default();
    let mut add = |event: Event| {
        if !event.is_expired() && is_wanted(&event) {
            events.replace(event);
        }
    };
    ended.into_iter().for_each(&mut add);
    table::for_each(&mut add);
    // This transaction sees its own rows before they are committed.
    running.into_iter().for_each(add);
    events
}

/// Stores a finished event from a maintenance job. False if it is known or expired, or the table does not exist yet.
pub fn store(event: &Event) -> bool {
    // The maintenance worker must not wait for an unreachable standby.
    server::set_for_transaction(c"synchronous_commit", c"local");
    !event.is_expired() && table::exists() && table::insert(event)
}

/// Keeps another server's finished events on this one, even if the transaction rolls back.
pub fn adopt(events: Events) {
    let finished = events.into_values().filter(|event| event.result != Outcome::InProgress);
    let entries: Vec<_> = finished.map(spool::Entry::logged).collect();
    if !entries.is_empty()
        && let Some(mut file) = Spool::of(database::current()).create(server::current_user())
    {
        file.append(&entries);
        file.sync();
    }
}
