//! Releases a statement's snapshots on other nodes when it ends, so that an idle transaction holds back no VACUUM.
//!
//! It costs a round trip, so it waits for the end of the client's statement, and is left to the commit if that follows.

use super::poll::{self, Request};
use super::{held, running};
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::{participant, transport};
use crate::pg::error::OrRaise;
use crate::pg::node::Ref;
use crate::pg::pg_sys::QueryDesc;
use crate::pg::server::{self, backend};
use crate::pg::transaction::state;
use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    /// The nodes that hold snapshots of statements that have ended.
    static NODES: RefCell<BTreeSet<NodeId>> = const { RefCell::new(BTreeSet::new()) };
    /// The client's open queries. Only their addresses are used.
    static CLIENT_QUERIES: RefCell<Vec<*mut QueryDesc>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn note_ended(nodes: &mut BTreeSet<NodeId>) {
    // The variable is gone while the process exits.
    let _ = NODES.try_with(|all| all.borrow_mut().append(nodes));
}

/// At the end of a transaction.
pub(super) fn forget() {
    let _ = NODES.try_with(RefCell::take);
    let _ = CLIENT_QUERIES.try_with(|queries| queries.borrow_mut().clear());
}

/// Whether the client may become idle in a READ COMMITTED transaction. Raises nothing.
pub fn may_be_needed() -> bool {
    state::is_block() && !state::uses_transaction_snapshot() && !participant::is_active() && server::in_transaction()
}

/// For every query that is about to start, before it is routed. Raises nothing.
pub fn note_start(query: Ref<QueryDesc>) {
    // A query that has failed may have had the same address.
    take_client_query(query.raw());
    if may_be_needed() && backend::is_client_plan(query.plannedstmt) {
        CLIENT_QUERIES.with_borrow_mut(|queries| queries.push(query.raw()));
    }
}

/// Whether a query that has ended was the client's. Raises nothing.
pub fn take_client_query(query: *mut QueryDesc) -> bool {
    CLIENT_QUERIES.with_borrow_mut(|queries| queries.extract_if(.., |other| *other == query).count() > 0)
}

#[pgrx::pg_guard]
pub extern "C-unwind" fn after_client_statement() {
    if transport::is_unused() {
        return;
    }
    let nodes = NODES.take();
    let mut links = transport::in_transaction();
    links.retain(|link| link.has_forwarded.take() || nodes.contains(&link.node().id));
    // Those of open cursors.
    let others = running::numbers();
    held::release_all_except(&others);
    if !links.is_empty() && map::cluster_version() >= Version::V4 {
        poll::round(&links, |_| Request::Release { others: others.clone() }, || Ok(())).or_raise();
    }
}
