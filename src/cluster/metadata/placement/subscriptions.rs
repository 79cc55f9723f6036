//! Logical replication writes below the planner, and so to one node only. This stops subscriptions that predate the checks in DDL,
//! and the apply workers of other extensions.

use crate::cluster::metadata::{map, stream};
use crate::pg::catalog::invalidation::Listener;
use crate::pg::catalog::{RelKind, label, relations};
use crate::pg::compat::locks;
use crate::pg::error::OrochiError;
use crate::pg::logical::{self, subscription};
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::callbacks::{self, Event};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::Cell;

thread_local! {
    /// The subscribed tables that span other nodes, as of a count of invalidations.
    static REMOTE_TABLES: Cell<Option<(u64, Vec<Oid>)>> = const { Cell::new(None) };
}

/// Once, in `_PG_init`, after the callback of distributed transactions, so that this one runs first.
pub fn register() {
    callbacks::register(at_transaction_event);
}

extern "C-unwind" fn at_transaction_event(event: Event) {
    // SAFETY: reads a variable of this process.
    let is_worker = || unsafe { crate::pg::ffi::unguarded::IsLogicalWorker() };
    if matches!(event, Event::PreCommit | Event::PrePrepare)
        && !map::is_absent()
        && (is_worker() || logical::is_foreign_apply_worker())
    {
        check_writes();
    }
}

#[pg_guard]
extern "C-unwind" fn check_writes() {
    static INVALIDATIONS: Listener = Listener::new(drop);
    let count = INVALIDATIONS.count();
    let list = || {
        let mut tables: Vec<Oid> = if logical::is_foreign_apply_worker() {
            // `parts::storage_guard` covers those with shards.
            label::relations(label::DISTRIBUTED)
                .into_iter()
                .filter(|table| RelKind::of(*table) == RelKind::TABLE)
                .collect()
        } else {
            subscription::tables().into_iter().map(|[_, table]| table).collect()
        };
        tables.retain(|table| stream::spans_other_nodes(*table));
        tables
    };
    let tables = REMOTE_TABLES.take().filter(|(then, _)| *then == count).map_or_else(list, |(_, tables)| tables);
    let written = tables.iter().copied().find(|table| locks::holds_row_exclusive(*table));
    REMOTE_TABLES.set(Some((count, tables)));
    let Some(table) = written else { return };
    OrochiError::OperationFailed {
        what: format!("cannot replicate into table {} on this node", relations::sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "It has rows on other nodes.".into(),
        hint: Some(stream::SUBSCRIPTION_HINT),
    }
    .raise()
}
