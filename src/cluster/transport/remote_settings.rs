//! Repeats in the client's session the SET commands that user code has run on a participant. Since cluster version 2.

use crate::cluster::participant::backend::{self, session};
use crate::cluster::participant::protocol::SETTINGS_SQLSTATE;
use crate::pg::error::report::Report;
use crate::pg::server::{self, setting_changes::Change};
use pgrx::PgLogLevel;
use std::cell::RefCell;

/// They belong to the connection between the nodes.
const NOT_REPEATED: [&str; 2] = ["client_encoding", "session_authorization"];

/// The transaction nesting level of a statement, and its changes.
type Changes = (i32, Vec<Change>);

thread_local! {
    static RECEIVED: RefCell<Vec<Changes>> = const { RefCell::new(Vec::new()) };
}

/// In a participant, at the end of a statement.
pub fn report(mut changes: Vec<Change>) {
    changes.retain(|change| !NOT_REPEATED.contains(&change.name.as_str()));
    changes.iter().for_each(|change| session::track(&change.name));
    let message = serde_json::to_string(&(backend::statement_level(), changes)).unwrap_or_default();
    Report { sqlstate: SETTINGS_SQLSTATE.into(), message, ..Report::default() }.emit(PgLogLevel::INFO);
}

/// Raises nothing.
pub fn receive(message: &str) {
    RECEIVED.with_borrow_mut(|received| received.extend(serde_json::from_str::<Changes>(message)));
}

pub fn is_pending() -> bool {
    RECEIVED.with_borrow(|received| !received.is_empty())
}

/// Applies the changes that no deeper subtransaction could roll back by mistake.
pub fn apply() {
    let is_due = |(level, _): &mut Changes| *level >= server::transaction_level();
    let due: Vec<_> = RECEIVED.with_borrow_mut(|received| received.extract_if(.., is_due).collect());
    due.into_iter().flat_map(|(_, changes)| changes).for_each(Change::apply);
}

pub fn discard(level: i32) {
    RECEIVED.with_borrow_mut(|received| received.retain(|(own, _)| *own < level));
}
