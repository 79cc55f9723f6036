//! Takes a statement's table locks on all nodes at once, before it runs, without deadlocks that one server would not have.
//!
//! A table has one lock on each node. If DDL took them one by one, it would hold the first while it waits for a transaction on the
//! second, and that transaction's next statement would wait for it on the first. So it never waits for some nodes with the lock on others:
//!
//! 1. It tries the locks on all nodes without waiting, and releases them unless it gets all.
//! 2. It closes a gate in each node's lock queue. New transactions wait there, as they wait behind DDL on one server.
//! 3. It polls the wait-for graph, and admits the transactions that it waits for, directly or indirectly.
//! 4. When no node has a holder, it takes the locks ahead of the gates.
//!
//! If a transaction that it waits for needs one of its other locks, it releases all that this statement has taken, and starts again.
//! If that does not help, the deadlock is real, and is left to the deadlock detectors.
//!
//! Only progress depends on this module. The statement takes its locks again, also those that [`targets`] has not foreseen.
//!
//! - [`targets`]: which locks a statement needs. [`acquire`]: the coordinator's part. [`request`], [`gates`]: each node's.
//! - [`wait_graph`]: whom to admit.

mod acquire;
mod gates;
mod request;
mod targets;
mod wait_graph;

use super::ddl_propagation::{self, AllNodes};
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant;
use crate::cluster::transport::failover;
use crate::pg::LockMode;
use crate::pg::error::OrRaise;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, backend};
use acquire::DdlLock;
use targets::Targets;

pub use targets::may_concern;

/// Whether the other nodes understand the requests, and this session coordinates its statement.
pub fn are_supported() -> bool {
    matches!(map::current(), Ok(Some(map)) if map.cluster_version >= Version::V4)
        && !ddl_propagation::is_here()
        && !participant::is_internal()
        && !server::in_recovery()
}

/// Locks the relations of the cluster that a statement is about to lock against queries or writes.
#[pgrx::pg_guard]
pub extern "C-unwind" fn before(statement: NodeRef) {
    if !are_supported() || !targets::may_run(statement) {
        return;
    }
    let list = || Targets::of_statement(statement);
    if targets::is_found_by_dependencies(statement) {
        return acquire::all(DdlLock::Take, list).or_raise();
    }
    let targets = list();
    if targets.is_empty() {
        return;
    }
    if targets.is_propagated {
        acquire::all(targets::ddl_lock(statement), list).or_raise();
    } else if backend::is_client_backend() && failover::without_waiting(AllNodes::connect).is_ok() {
        // DDL on a local table, whose foreign key locks one of the cluster's. It also works while a node is unreachable.
        acquire::all(DdlLock::Omit, list).or_raise();
    }
}

/// Takes the DDL lock, and locks a table. The caller has checked privileges.
pub fn lock_table(table: Oid, mode: LockMode) {
    if are_supported() {
        acquire::all(DdlLock::Take, || Targets::of_table(table, mode)).or_raise();
    }
}

/// The same for a change of a table's distribution.
pub fn lock_for_conversion(table: Oid) {
    if are_supported() {
        acquire::all(DdlLock::Take, || Targets::of_conversion(table)).or_raise();
    }
}
