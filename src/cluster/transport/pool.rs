//! The session's links, one for each node.

use super::link::Link;
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::{pg_sys, server};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

thread_local! {
    pub static LINKS: RefCell<BTreeMap<NodeId, Rc<Link>>> = const { RefCell::new(BTreeMap::new()) };
    /// COMMIT PREPARED statements that have timed out, with their node and role.
    pub static UNFINISHED: RefCell<Vec<(NodeId, pg_sys::Oid, String)>> = const { RefCell::new(Vec::new()) };
}

pub fn existing(id: NodeId) -> Option<Rc<Link>> {
    LINKS.with_borrow(|links| links.get(&id).cloned())
}

/// Retries a COMMIT PREPARED before the session uses the node again, so that it reads its own writes.
pub fn finish_later(link: &Link, statement: String) {
    UNFINISHED.with_borrow_mut(|unfinished| unfinished.push((link.node().id, server::current_user(), statement)));
}

/// Executes the statements of [`finish_later`]. The node may have recovered the transaction, or be doing so.
pub fn finish(link: &Link) -> Result<(), OrochiError> {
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
pub fn is_unused() -> bool {
    LINKS.with_borrow(BTreeMap::is_empty)
}

/// Whether the transaction has written rows on another node.
pub fn has_written() -> bool {
    LINKS.with_borrow(|links| links.values().any(|link| link.has_written_rows.get()))
}

/// Whether the transaction may have written on another node. Raises nothing.
pub fn may_have_written() -> bool {
    LINKS.with_borrow(|links| links.values().any(|link| link.may_have_written.get()))
}

/// Cancels abandoned queries that run outside a remote transaction.
pub fn cancel_readers(deadline: Instant) {
    let is_reader = |link: &&Rc<Link>| link.level.get() == 0 && link.is_busy();
    let readers: Vec<_> = LINKS.with_borrow(|links| links.values().filter(is_reader).cloned().collect());
    for link in readers {
        link.forget_unsent();
        link.cancel_and_drain(deadline);
    }
}

/// The links with a transaction.
pub fn in_transaction() -> Vec<Rc<Link>> {
    LINKS.with_borrow(|links| links.values().filter(|link| link.level.get() > 0).cloned().collect())
}

/// Removes broken links. Only between transactions.
pub fn forget_lost() {
    LINKS.with_borrow_mut(|links| links.retain(|_, link| link.connection.is_usable()));
}

/// Closes all idle links if the session has more than `most` links.
pub fn close_idle(most: usize) {
    LINKS.with_borrow_mut(|links| {
        if links.len() > most {
            links.retain(|_, link| link.level.get() > 0);
        }
    });
}

/// DISCARD ALL closes idle links, which discards the session's remote state.
///
/// # Safety
/// `statement` must be valid.
pub unsafe fn discard(statement: *mut pg_sys::DiscardStmt) {
    // SAFETY: `statement` is the parse tree that ProcessUtility received, and is only read.
    if unsafe { (*statement).target } == pg_sys::DiscardMode::DISCARD_ALL {
        close_idle(0);
    }
}

/// Whether this backend still mirrors a subtransaction that has ended.
pub fn has_pending_end() -> bool {
    in_transaction().iter().any(|link| link.conversation.borrow().is_ending())
}
