//! Connections to other nodes. A session has at most one to each node, for all its roles, in a transaction that mirrors its own.
//!
//! - [`link`]: a connection. [`login`]: opening it. [`credentials`]: the cluster secret and role. [`budget`], [`capacity`], [`turn`]: how many there are in all. [`handover`]: passing them to another session.
//! - [`wait`]: waits on a socket. [`failover`]: reconnecting to a new primary. [`standby`]: waits for replication.
//! - [`planned`]: deparsed statements. [`node_query`]: internal ones. [`copy`]: COPY FROM. [`reply`]: results. [`notices`]: notices and notifications. [`remote_settings`]: SET on participants.
//! - [`side`]: a second connection, outside the transaction. [`callback`]: requests from participants. [`relay`]: their statements for other nodes.
//! - [`protocol`]: control messages. [`context`]: the session that they describe. [`participant`]: the backend that receives them.
//! - [`control`], [`nesting`], [`events`]: savepoints. [`constraints`]: SET CONSTRAINTS. [`serializable`]: certification at commit. `cluster::transaction` ends transactions.

pub mod budget;
pub mod callback;
mod capacity;
pub mod constraints;
mod context;
mod control;
mod copy;
pub mod credentials;
mod events;
pub mod failover;
mod handover;
mod link;
mod login;
mod nesting;
pub mod node_query;
pub mod notices;
pub mod participant;
mod planned;
mod protocol;
pub mod relay;
mod remote_settings;
mod reply;
pub mod serializable;
pub mod side;
mod sql;
pub mod standby;
mod turn;
pub mod wait;

pub use copy::{CopyIn, copy_row, copy_value};
pub use link::Link;
pub use planned::Shape;
pub use reply::Reply;

use super::map::{self, NodeId};
use crate::pg::client::libpq::TransactionState;
use crate::pg::error::OrochiError;
use crate::pg::{pg_sys, server};
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

/// Links that do nothing are closed when a session has more than this.
const MAX_IDLE_LINKS: usize = 16;

thread_local! {
    static LINKS: RefCell<BTreeMap<NodeId, Rc<Link>>> = const { RefCell::new(BTreeMap::new()) };
    /// Statements that nodes have not executed in time when a transaction ended, and whose they are.
    static UNFINISHED: RefCell<Vec<(NodeId, pg_sys::Oid, String)>> = const { RefCell::new(Vec::new()) };
}

thread_local! {
    static REFUSES_NEW: Cell<bool> = const { Cell::new(false) };
}

/// Registers the callbacks of this process. Once, in `_PG_init`.
pub fn register() {
    budget::register();
    events::register();
    server::shmem::register(&side::AREA);
    server::shmem::register(&participant::registry::AREA);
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
    // SAFETY: a variable of this process.
    if unsafe { pg_sys::ParallelWorkerNumber } >= 0 {
        return Err(OrochiError::Internal("cannot connect to other nodes from a parallel worker".into()));
    }
    if let Some(link) = relay::relayed_link(id)? {
        return Ok(link);
    }
    if let Some(link) = existing(id) {
        if link.level.get() > 0 {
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
        return Err(OrochiError::NotDone {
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
    budget::charge(turn::NEW_BACKEND);
    finish(&link)?;
    LINKS.with_borrow_mut(|links| links.insert(id, link.clone()));
    Ok(link)
}

fn existing(id: NodeId) -> Option<Rc<Link>> {
    LINKS.with_borrow(|links| links.get(&id).cloned())
}

/// Whether the transaction can begin one on a node that it has not used yet: not if it has to see the same moment on all of them.
pub fn refuse_new(refused: bool) {
    REFUSES_NEW.set(refused);
}

fn check_new(id: NodeId) -> Result<(), OrochiError> {
    if !REFUSES_NEW.get() {
        return Ok(());
    }
    Err(OrochiError::NotDone {
        what: format!("could not extend the transaction snapshot to node {id}"),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "The node was unreachable when the transaction began.".into(),
        hint: Some("Retry the transaction with this query first, or use READ COMMITTED."),
    })
}

/// Retries a COMMIT PREPARED before the session uses the node again, so that it reads its own writes.
pub(super) fn finish_later(link: &Link, statement: String) {
    UNFINISHED.with_borrow_mut(|unfinished| unfinished.push((link.node().id, server::current_user(), statement)));
}

/// Executes the statements of [`finish_later`]. The node may have recovered the transaction, or be doing so.
fn finish(link: &Link) -> Result<(), OrochiError> {
    let statements: Vec<_> =
        UNFINISHED.with_borrow_mut(|all| all.extract_if(.., |(id, ..)| *id == link.node().id).collect());
    for (_, owner, statement) in statements {
        match server::as_user(owner, || link.execute(&statement, &[])) {
            Err(OrochiError::Reported(report)) if ["42704", "55000"].contains(&report.sqlstate.as_str()) => {}
            outcome => drop(outcome?),
        }
    }
    Ok(())
}

/// Whether the session has no links.
pub(super) fn is_unused() -> bool {
    LINKS.with_borrow(BTreeMap::is_empty)
}

/// Whether the transaction has written rows on another node.
pub fn has_written() -> bool {
    LINKS.with_borrow(|links| links.values().any(|link| link.has_written_rows.get()))
}

/// Whether the transaction may have written on another node. Raises nothing.
pub(super) fn may_have_written() -> bool {
    LINKS.with_borrow(|links| links.values().any(|link| link.may_have_written.get()))
}

/// Ends queries that have no transaction on their nodes, for nobody waits for them any more.
pub(super) fn calm_readers(deadline: Instant) {
    let is_reader = |link: &&Rc<Link>| link.level.get() == 0 && link.is_busy();
    let readers: Vec<_> = LINKS.with_borrow(|links| links.values().filter(is_reader).cloned().collect());
    for link in readers {
        link.forget_unsent();
        link.calm(deadline);
    }
}

/// The links with a transaction.
pub(super) fn in_transaction() -> Vec<Rc<Link>> {
    LINKS.with_borrow(|links| links.values().filter(|link| link.level.get() > 0).cloned().collect())
}

/// Forgets links that are of no use any more. Transactions have ended.
pub(super) fn forget_lost() {
    LINKS.with_borrow_mut(|links| links.retain(|_, link| link.connection.is_usable()));
}

/// Closes links without a transaction if there are more than so many.
pub fn close_idle(most: usize) {
    LINKS.with_borrow_mut(|links| {
        if links.len() > most {
            links.retain(|_, link| link.level.get() > 0);
        }
    });
}

/// DISCARD ALL ends what the session is known by elsewhere.
///
/// # Safety
/// `statement` must be valid.
pub unsafe fn discard(statement: *mut pg_sys::DiscardStmt) {
    // SAFETY: the caller's promise.
    if unsafe { (*statement).target } == pg_sys::DiscardMode::DISCARD_ALL {
        close_idle(0);
    }
}

impl Link {
    /// Has the other end's transaction be like the session's on this level. It is told with the next statement.
    fn follow(&self, level: i32) -> Result<(), OrochiError> {
        if !self.connection.is_usable() {
            return Err(self.gone(wait::WaitError::Lost));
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
