//! Connections to other nodes. A session has at most one to a node for each user that it is, and in a transaction that follows its own.
//!
//! - [`link`]: a connection. [`reply`]: what comes of a statement. [`planned`]: statements that are sent again and again. [`copy`]: COPY FROM.
//! - [`session`]: what the other end has of the session's settings. [`budget`]: how many connections there are in all.
//! - [`control`], [`events`]: savepoints. [`constraints`]: SET CONSTRAINTS. `cluster::transaction` ends transactions.

pub mod budget;
pub mod constraints;
mod control;
mod copy;
mod events;
mod link;
mod planned;
mod reply;
mod session;
mod sql;
pub mod wait;

pub use copy::{CopyIn, copy_row, copy_value};
pub use link::Link;
pub use planned::Shape;
pub use reply::Reply;

use super::map::{self, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::libpq::TransactionState;
use crate::pg::server;
use pgrx::{PgSqlErrorCode, pg_sys};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

/// Links that do nothing are closed when a session has more than this.
const MOST_IDLE: usize = 16;

/// The OID of a role.
type User = u32;

type Links = BTreeMap<(NodeId, User), Rc<Link>>;

/// Gives a row if the transaction has written anything.
pub const HAS_WRITTEN: &str = "SELECT 1 WHERE pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL";

thread_local! {
    static LINKS: RefCell<Links> = const { RefCell::new(BTreeMap::new()) };
    /// Statements that nodes have not executed in time when a transaction ended, and whose they are.
    static UNFINISHED: RefCell<Vec<(NodeId, User, String)>> = const { RefCell::new(Vec::new()) };
}

thread_local! {
    static REFUSES_NEW: Cell<bool> = const { Cell::new(false) };
}

/// Registers the callbacks of this process. Once, in `_PG_init`.
pub fn register() {
    budget::register();
    events::register();
}

/// The session's connection to a node, as the current user, in a transaction.
pub fn to(id: NodeId) -> Result<Rc<Link>, OrochiError> {
    // SAFETY: a variable of this process.
    let level = unsafe { pg_sys::GetCurrentTransactionNestLevel() };
    ready(id, |link| link.follow(level))
}

/// The same for a single query that writes nothing, locks nothing, and sees what has been committed when it begins. It needs no transaction there, and is part of
/// the one that there is.
pub fn to_read(id: NodeId, role: pg_sys::Oid) -> Result<Rc<Link>, OrochiError> {
    as_role(role, || ready(id, Link::follow_alone))
}

/// The session's connection to a node, as the current user, once that has been done to it which makes it follow the session.
fn ready(id: NodeId, follow: impl Fn(&Link) -> Result<(), OrochiError>) -> Result<Rc<Link>, OrochiError> {
    // SAFETY: a variable of this process.
    if unsafe { pg_sys::ParallelWorkerNumber } >= 0 {
        return Err(OrochiError::Internal("a parallel worker has no connections to other nodes".into()));
    }
    let user = server::current_user().to_u32();
    require_nothing_hidden(id, user)?;
    if let Some(link) = LINKS.with_borrow(|links| links.get(&(id, user)).cloned()) {
        if link.level.get() > 0 {
            // What the transaction has done there is lost with the connection.
            follow(&link)?;
            return Ok(link);
        }
        check_new(id)?;
        budget::begin();
        // The node may have been restarted since, or be another server now.
        let is_current = map::current()?.is_some_and(|map| map.node(id) == Some(link.node()));
        if is_current && link.is_ready() && follow(&link).is_ok() {
            return Ok(link);
        }
        LINKS.with_borrow_mut(|links| links.remove(&(id, user)));
    }
    check_new(id)?;
    close_idle(MOST_IDLE);
    let users = LINKS.with_borrow(|links| links.keys().filter(|(node, _)| *node == id).count());
    budget::take(users as u32 + 1)?;
    let link = Rc::new(Link::open(id)?);
    finish(&link, user)?;
    link.tell_session()?;
    LINKS.with_borrow_mut(|links| links.insert((id, user), link.clone()));
    follow(&link)?;
    Ok(link)
}

/// The same as a role; invalid for the current user.
pub fn to_as(id: NodeId, role: pg_sys::Oid) -> Result<Rc<Link>, OrochiError> {
    as_role(role, || to(id))
}

fn as_role<T>(role: pg_sys::Oid, connect: impl FnOnce() -> T) -> T {
    match role {
        pg_sys::InvalidOid => connect(),
        _ => server::as_user(role, connect),
    }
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
        what: format!("cannot read node {id} as of the moment that the transaction sees"),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "The node could not be reached when the transaction began, or not as the same user.".into(),
        hint: Some("Repeat the transaction, beginning with this query; or use READ COMMITTED."),
    })
}

/// Links of several users are several transactions, none of which sees what the others have written.
fn require_nothing_hidden(id: NodeId, user: User) -> Result<(), OrochiError> {
    for link in in_transaction() {
        let is_other = link.node().id == id && !LINKS.with_borrow(|links| is_link_of(links, &link, user));
        if is_other && link.has_written()? {
            return Err(OrochiError::Unsupported {
                what: format!("a transaction that has written on node {id} as one user cannot use it as another"),
                hint: Some("Commit before the role changes, or have functions with SECURITY DEFINER called first."),
            });
        }
    }
    Ok(())
}

fn is_link_of(links: &Links, link: &Rc<Link>, user: User) -> bool {
    links.get(&(link.node().id, user)).is_some_and(|found| Rc::ptr_eq(found, link))
}

/// Has a statement that ends a transaction executed before the session uses the node again as the same user: so it sees what it has written.
pub(super) fn finish_later(link: &Rc<Link>, statement: String) {
    let user =
        LINKS.with_borrow(|links| links.iter().find(|(_, found)| Rc::ptr_eq(found, link)).map(|((_, user), _)| *user));
    if let Some(user) = user {
        UNFINISHED.with_borrow_mut(|unfinished| unfinished.push((link.node().id, user, statement)));
    }
}

/// Executes what [`finish_later`] was told. The node may have done it by itself meanwhile.
fn finish(link: &Link, user: User) -> Result<(), OrochiError> {
    let is_wanted = |(id, whose, _): &mut (NodeId, User, String)| *id == link.node().id && *whose == user;
    let statements: Vec<_> = UNFINISHED.with_borrow_mut(|unfinished| unfinished.extract_if(.., is_wanted).collect());
    for (_, _, statement) in statements {
        match link.run(&statement) {
            Err(OrochiError::Reported(report)) if report.sqlstate == "42704" => {}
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

/// A transaction has ended: others may need the connections.
pub(super) fn rest() {
    if budget::is_wanted() {
        close_idle(0);
    }
    let shares = LINKS.with_borrow(|links| {
        let users = |id: NodeId| links.keys().filter(|(node, _)| *node == id).count();
        links.keys().map(|(node, _)| users(*node)).max().unwrap_or(0)
    });
    budget::keep(shares as u32);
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
            return Err(self.gone(wait::Stopped::Lost));
        }
        let mut followed = self.followed.borrow().clone();
        let script = followed.follow(self.level.get(), level);
        if !script.is_empty() {
            if self.level.replace(level) == 0 {
                self.drop_plans();
            }
            self.unsent.borrow_mut().extend(script);
            self.followed.replace(followed);
        }
        Ok(())
    }

    /// Gives a new session at the other end the settings of this one, which most transactions then need not repeat.
    fn tell_session(&self) -> Result<(), OrochiError> {
        let script = self.followed.borrow_mut().follow_alone();
        self.start_reading(&script.join(";"))?;
        self.end()?;
        self.followed.borrow_mut().is_told();
        Ok(())
    }

    /// Has the other end's session be like this one, unless there is a transaction.
    fn follow_alone(&self) -> Result<(), OrochiError> {
        if self.level.get() > 0 {
            // SAFETY: a variable of this process.
            return self.follow(unsafe { pg_sys::GetCurrentTransactionNestLevel() });
        }
        if !self.connection.is_usable() {
            return Err(self.gone(wait::Stopped::Lost));
        }
        self.drop_plans();
        self.unsent.borrow_mut().extend(self.followed.borrow_mut().follow_alone());
        Ok(())
    }

    fn drop_plans(&self) {
        if self.plans.drop_stale() {
            self.unsent.borrow_mut().push("DEALLOCATE ALL".into());
        }
    }

    /// Whether the transaction there has written anything.
    pub fn has_written(&self) -> Result<bool, OrochiError> {
        if self.connection.transaction() == TransactionState::Aborted {
            return Ok(false);
        }
        self.start_reading(HAS_WRITTEN)?;
        Ok(self.end()?.is_some())
    }
}
