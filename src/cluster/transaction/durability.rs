//! Commit durability: no outcome is reported that a crash or failover could undo.
//!
//! On a cluster member no commit stops waiting for its standby, in any database. The steps of two-phase commit wait whatever `synchronous_commit` says.

use super::decision;
use crate::cluster::metadata::map;
use crate::cluster::transport::{self, standby};
use crate::pg::OidExt;
use crate::pg::compat::locks;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::TransactionId;
use crate::pg::server::{self, database};
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::callbacks::Event;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::{commit_guard, sequence_wal};

/// What the current transaction does for a distributed one that another node coordinates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Prepare,
    Finish,
}

thread_local! {
    static STEP: PerTransaction<Option<Step>> = PerTransaction::default();
}

pub fn current_xid() -> Option<TransactionId> {
    Xid::top_if_assigned().map(Xid::raw)
}

pub fn step() -> Option<Step> {
    PerTransaction::get(&STEP)
}

pub fn set_step(step: Option<Step>) {
    PerTransaction::set(&STEP, step);
}

/// Protects the wait for the standby that follows. Raises nothing.
pub fn guard() {
    if step().is_some() {
        commit_guard::force_synchronous();
    }
    // A copy of a node counts too.
    if !matches!(map::of_server(), Ok(None)) {
        commit_guard::begin();
    }
}

/// Before other nodes are told anything about the event. Unguarded: it owns nothing.
pub fn before_event(event: Event) {
    if event == Event::PreCommit {
        // A transaction with an id flushes all earlier WAL with its own commit record.
        if current_xid().is_none()
            && (transport::may_have_written() || commit_guard::is_synchronous() && locks::may_hold_row_exclusive())
        {
            flush_sequences();
        }
    } else if event != Event::PrePrepare {
        commit_guard::end();
    }
}

/// After other nodes have been told. Raises nothing.
pub fn after_event(event: Event) {
    match event {
        Event::PreCommit if current_xid().is_some() => guard(),
        Event::PrePrepare => guard(),
        _ => {}
    }
}

/// Makes the transaction's sequence values durable, because they may be stored on another node, whose commit flushes nothing here.
#[pgrx::pg_guard]
pub extern "C-unwind" fn flush_sequences() {
    fn flush() -> Result<(), OrochiError> {
        let Some(lsn) = sequence_wal::required_lsn() else { return Ok(()) };
        // A value drawn after this node's restore point must not be committed before another node's.
        decision::await_restore_point();
        standby::await_flush(lsn, None)
    }
    let has_other_nodes = || matches!(map::current(), Ok(Some(map)) if map.nodes.len() > 1);
    if database::current().is_valid() && !server::in_recovery() && has_other_nodes() {
        flush().or_raise();
    }
}
