//! Gets a link for a statement: relays, reuses or opens one, and has it join the session's transaction.

use super::link::{Link, SessionEvents, WaitError};
use super::pool::{LINKS, close_idle, existing, finish};
use super::{budget, failover, shares, turn};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::sys::client::libpq::TransactionState;
use crate::pg::error::OrochiError;
use crate::pg::server;
use crate::pg::server::process;
use crate::pg::session_state::PerTransaction;
use pgrx::PgSqlErrorCode;
use std::rc::Rc;

/// Idle links are closed when a session has more links than this.
const MAX_IDLE_LINKS: usize = 16;

thread_local! {
    static REFUSES_NEW: PerTransaction<bool> = PerTransaction::default();
}

/// The session's connection to a node, in a transaction. Each statement runs with the roles and settings in effect when it is sent.
pub fn to(id: NodeId) -> Result<Rc<Link>, OrochiError> {
    let link = to_autocommit(id)?;
    if link.level.get() == 0 && link.route.is_none() {
        link.follow(server::transaction_level())?;
    }
    Ok(link)
}

/// The same for a statement that needs no transaction block on the node. It joins the transaction that is already open there, if any.
pub fn to_autocommit(id: NodeId) -> Result<Rc<Link>, OrochiError> {
    if process::is_parallel_worker() {
        return Err(OrochiError::Internal("cannot connect to other nodes from a parallel worker".into()));
    }
    if let Some(link) = Link::relayed(id)? {
        return Ok(link);
    }
    if let Some(link) = existing(id) {
        if link.level.get() > 0 {
            link.is_unused.set(false);
            // What the transaction has done there is lost with the connection.
            link.follow(server::transaction_level())?;
            return Ok(link);
        }
        check_new(id)?;
        budget::begin();
        // The node may have been restarted since, or be another server now.
        let is_current = map::current()?.is_some_and(|map| map.node(id) == Some(&*link.node()));
        if is_current && link.is_ready() {
            return Ok(link);
        }
        LINKS.with_borrow_mut(|links| links.remove(&id));
    }
    if server::in_recovery() {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot use node {id} during recovery"),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "A standby does not coordinate distributed statements, because its own shards may lag.".into(),
            hint: Some("Connect to a primary, for example with target_session_attrs=primary."),
        });
    }
    check_new(id)?;
    close_idle(MAX_IDLE_LINKS);
    budget::take()?;
    // The share may have come with connections.
    if let Some(link) = existing(id) {
        return Ok(link);
    }
    let link = Rc::new(failover::open(id)?);
    shares::charge(turn::NEW_BACKEND);
    finish(&link)?;
    LINKS.with_borrow_mut(|links| links.insert(id, link.clone()));
    Ok(link)
}

/// Whether the transaction can begin one on a node that it has not used yet: not if it has to see the same moment on all of them.
pub fn refuse_new(refused: bool) {
    PerTransaction::set(&REFUSES_NEW, refused);
}

fn check_new(id: NodeId) -> Result<(), OrochiError> {
    if !PerTransaction::get(&REFUSES_NEW) {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: format!("could not extend the transaction snapshot to node {id}"),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "The node was unreachable when the transaction began.".into(),
        hint: Some("Retry the transaction with this query first, or use READ COMMITTED."),
    })
}

impl Link {
    /// Queues the statements that bring the remote transaction to this nesting level.
    fn follow(&self, level: i32) -> Result<(), OrochiError> {
        if !self.connection.is_usable() {
            return Err(self.connection_error(WaitError::Lost));
        }
        if self.transaction() == TransactionState::Open {
            self.require_current()?;
        }
        let script = self.levels.borrow_mut().follow(self.level.get(), level);
        if !script.is_empty() {
            self.level.set(level);
            self.unsent.borrow_mut().extend(script);
        }
        Ok(())
    }
}
