//! This backend's state as a participant. `participant` sets it from control messages, and outgoing links read it.
//!
//! - [`session`]: the client's roles and settings. [`visibility`]: what nested queries see.
//! - [`notify`]: NOTIFY. [`registry`]: all participants of the server.

pub mod notify;
pub mod registry;
pub(in crate::cluster) mod session;
pub(in crate::cluster) mod visibility;

use super::protocol::{Incarnation, Origin};
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::pg::error::OrochiError;
use pgrx::PgSqlErrorCode;
use std::cell::Cell;

thread_local! {
    /// The origin of the current statement; `None` unless this backend is a participant.
    static ORIGIN: Cell<Option<Origin>> = const { Cell::new(None) };
    /// The coordinator and this node, as of the handshake.
    pub(super) static ENDPOINTS: Cell<Option<[Incarnation; 2]>> = const { Cell::new(None) };
    pub(super) static CONSISTENT_READS: Cell<Option<bool>> = const { Cell::new(None) };
    /// The transaction nesting level of the coordinator's statement.
    pub(super) static STATEMENT_LEVEL: Cell<i32> = const { Cell::new(1) };
    /// The transaction has effects in the coordinator's backend, which must therefore decide its commit.
    pub(super) static NEEDS_COORDINATOR: Cell<bool> = const { Cell::new(false) };
    /// Lasts across a procedure's commits, until the coordinator's next statement.
    pub(super) static OWNS_TRANSACTIONS: Cell<bool> = const { Cell::new(false) };
    /// The server was a standby at the handshake.
    pub(super) static IS_ON_STANDBY: Cell<bool> = const { Cell::new(false) };
    pub(super) static IS_UPSTREAM: Cell<bool> = const { Cell::new(false) };
}

#[inline]
pub fn origin() -> Option<Origin> {
    ORIGIN.get()
}

/// Returns the previous origin.
pub fn set_origin(origin: Origin) -> Option<Origin> {
    ORIGIN.replace(Some(origin))
}

/// The client's `orochi.consistent_reads`. The setting itself is off in a participant.
pub fn wants_consistent_reads() -> bool {
    CONSISTENT_READS.get().unwrap_or_else(crate::cluster::metadata::settings::consistent_reads)
}

/// Whether this backend serves another node. User code runs here too, so this authorizes nothing.
pub fn is_active() -> bool {
    ORIGIN.get().is_some()
}

/// Whether this participant runs a procedure that commits. It then coordinates the procedure's transactions itself.
pub fn owns_transactions() -> bool {
    OWNS_TRANSACTIONS.get()
}

/// The coordinator and this node, in a participant.
pub fn nodes() -> Option<[NodeId; 2]> {
    ENDPOINTS.get().filter(|_| is_active()).map(|ends| ends.map(|end| end.node))
}

pub fn reserved(operation: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("permission denied for {operation}"),
        sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
        detail: "It is reserved for the statements that nodes send to each other.".into(),
        hint: Some("Use ordinary statements, which reach all nodes."),
    }
}

pub fn statement_level() -> i32 {
    STATEMENT_LEVEL.get()
}

/// Whether all nodes support nested statements.
pub fn is_relay_available() -> bool {
    map::cluster_version() >= Version::V2
}

/// Whether this backend reaches other nodes through its coordinator.
pub fn is_upstream() -> bool {
    IS_UPSTREAM.get()
}

/// Whether the map has another epoch for a node. Raises nothing.
pub fn is_superseded(node: NodeId, epoch: u64) -> bool {
    matches!(map::of_server(), Ok(Some(map)) if map.node(node).is_some_and(|node| node.epoch != epoch))
}
