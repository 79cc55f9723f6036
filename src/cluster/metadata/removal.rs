//! Keeps a removed node from acknowledging changes that its former cluster would never get.
//!
//! The server keeps its last map as [`map::FORMER_FILE`] until it is added again or `forget_cluster()` is called. Writes are recognized by
//! their ROW EXCLUSIVE locks, also at commit, which covers COPY, pipelines, logical replication and transactions from before the removal.

use super::definition::{Distribution, PROVIDER};
use super::map::{self, ClusterMap};
use crate::pg::catalog::label;
use crate::pg::compat::locks;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, database};
use crate::pg::transaction::callbacks::{self, Event};
use crate::pg::transaction::ids::Xid;
use pgrx::{PgSqlErrorCode, pg_guard};
use std::path::Path;

pub const HINT: &str = "Connect to a node of the cluster. To add this server again, drop its distributed and reference tables, and call orochi.add_node() on a node. To use it as a standalone server, call orochi.forget_cluster() here.";

/// Once, in `_PG_init`, after the callback of distributed transactions: this one runs before other nodes commit.
pub fn register() {
    if server::preloading() {
        callbacks::register(at_transaction_event);
    }
}

/// Whether this server was removed from a cluster. Raises nothing.
#[inline]
pub fn is_removed() -> bool {
    !map::is_absent() && matches!(map::of_server(), Ok(None)) && Path::new(map::FORMER_FILE).exists()
}

/// Whether it was, and this was its distributed database. With an unreadable map, every database may have been.
pub fn is_former_database() -> bool {
    let former_map = || serde_json::from_slice::<ClusterMap>(&std::fs::read(map::FORMER_FILE).ok()?).ok();
    is_removed()
        && database::current() != Oid::INVALID
        && former_map().is_none_or(|map| !database::is_other_than(&map.database))
}

pub fn error() -> OrochiError {
    OrochiError::OperationFailed {
        what: "this server was removed from its cluster".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "Its distributed and reference tables are no longer updated, and changes would not reach the cluster."
            .into(),
        hint: Some(HINT),
    }
}

/// For an operation that is meant for all nodes.
pub fn check() -> Result<(), OrochiError> {
    if is_former_database() { Err(error()) } else { Ok(()) }
}

/// For an operation that changes a table.
pub fn check_table(table: Oid) -> Result<(), OrochiError> {
    if is_former_database() && Distribution::of(table).is_some() { Err(error()) } else { Ok(()) }
}

/// Fails if the transaction has locked a table of the former cluster for writing.
#[pg_guard]
pub extern "C-unwind" fn check_writes() {
    if is_former_database() && label::relations(PROVIDER).into_iter().any(locks::holds_row_exclusive) {
        check().or_raise();
    }
}

extern "C-unwind" fn at_transaction_event(event: Event) {
    if event.is_before_end() && is_removed() && Xid::top_if_assigned().is_some() {
        check_writes();
    }
}
