//! What nested queries see.
//!
//! A policy or a STABLE function runs under its statement's snapshot, and must not see what that statement has already written on other nodes. So its queries
//! name the statement's scope, and each node reads at the command ID with which the scope began there.

use crate::cluster::participant::protocol::Caller;
use crate::cluster::sys::trigger_depth;
use crate::pg::pg_sys::CommandId;
use crate::pg::session_state::Scoped;
use crate::pg::transaction::snapshot::Snap;
use std::cell::{Cell, RefCell};

pub use crate::cluster::participant::protocol::ScopeId;

/// The bits of a [`unique_number`] that count.
const COUNTER_BITS: u32 = 40;

thread_local! {
    /// The scope that the received statement names. The next statement replaces it.
    static REQUESTED: Cell<Option<ScopeId>> = const { Cell::new(None) };
    static LAST: Cell<i64> = const { Cell::new(0) };
    static SCOPES: RefCell<Vec<(ScopeId, CommandId)>> = const { RefCell::new(Vec::new()) };
    /// The own scope whose fragment this backend is executing.
    static EXECUTING: Cell<Option<ScopeId>> = const { Cell::new(None) };
    /// The number of the held snapshot under which this backend reads its shards for another one.
    pub static SNAPSHOT_IN_USE: Cell<i64> = const { Cell::new(0) };
}

/// A positive number that no other backend of the transaction generates.
pub fn unique_number() -> i64 {
    LAST.set(LAST.get() + 1);
    i64::from(super::nodes().map_or(0, |[_, me]| me)) << COUNTER_BITS | LAST.get()
}

/// Identifies the backend that has generated a number or its negative.
pub fn issuer(number: i64) -> u64 {
    number.unsigned_abs() >> COUNTER_BITS
}

/// Whether this backend has generated it.
pub fn is_own(number: i64) -> bool {
    issuer(number) == u64::from(super::nodes().map_or(0, |[_, me]| me))
}

/// A scope that is open in this backend, until it is dropped.
pub struct OpenScope(pub ScopeId);

impl OpenScope {
    pub fn new(id: ScopeId, command_id: CommandId) -> Self {
        SCOPES.with_borrow_mut(|scopes| scopes.push((id, command_id)));
        Self(id)
    }

    /// The scope's owner executes one of its fragments, until the result is dropped.
    pub fn enter_fragment(&self) -> impl Drop {
        Scoped::set(&EXECUTING, Some(self.0))
    }
}

impl Drop for OpenScope {
    fn drop(&mut self) {
        SCOPES.with_borrow_mut(|scopes| scopes.retain(|(id, _)| *id != self.0));
    }
}

/// The scope of the fragment under whose command ID the current query runs.
fn scope_of_active_snapshot() -> Option<ScopeId> {
    if SCOPES.with_borrow(Vec::is_empty) {
        return None;
    }
    let active = Snap::active()?.command().0;
    let matches = |(id, command_id): &&(ScopeId, CommandId)| {
        *command_id == active && (!is_own(*id) || [REQUESTED.get(), EXECUTING.get()].contains(&Some(*id)))
    };
    SCOPES.with_borrow(|scopes| scopes.iter().find(matches).map(|(id, _)| *id))
}

impl Caller {
    pub fn current() -> Self {
        Self(scope_of_active_snapshot(), trigger_depth::current())
    }

    /// Applies to the statement that this backend has received. Returns the previous state.
    pub fn adopt(self) -> Self {
        Self(REQUESTED.replace(self.0), trigger_depth::set_minimum(self.1))
    }
}

/// The command ID at which the received statement reads, unless it is the current one. Raises nothing.
#[inline]
pub fn requested_command_id() -> Option<CommandId> {
    let requested = REQUESTED.get()?;
    SCOPES.with_borrow(|scopes| scopes.iter().find(|(id, _)| *id == requested).map(|(_, command_id)| *command_id))
}

/// Restores [`SNAPSHOT_IN_USE`] after a call, during which other backends may have changed it.
pub fn save_snapshot_in_use() -> impl Drop {
    Scoped::set(&SNAPSHOT_IN_USE, SNAPSHOT_IN_USE.get())
}
