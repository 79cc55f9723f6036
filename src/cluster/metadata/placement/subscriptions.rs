//! Logical replication writes below the planner, and so to one node only. This stops subscriptions that predate the checks in DDL,
//! and the apply workers of other extensions.

use crate::cluster::metadata::{map, stream};
use crate::pg::catalog::{RelKind, label, relations};
use crate::pg::compat::locks;
use crate::pg::error::OrochiError;
use crate::pg::logical::{self, subscription};
use crate::pg::pg_sys::Oid;
use crate::pg::session_state::CatalogCache;
use crate::pg::transaction::callbacks::{self, Event};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::rc::Rc;

thread_local! {
    /// The subscribed tables that span other nodes. The only key is `Oid::INVALID`.
    static REMOTE_TABLES: CatalogCache<Rc<Vec<Oid>>> = const { CatalogCache::for_relations() };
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
        Rc::new(tables)
    };
    let tables = CatalogCache::get(&REMOTE_TABLES, Oid::INVALID, list);
    let written = tables.iter().copied().find(|table| locks::holds_row_exclusive(*table));
    let Some(table) = written else { return };
    OrochiError::OperationFailed {
        what: format!("cannot replicate into table {} on this node", relations::sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "It has rows on other nodes.".into(),
        hint: Some(stream::SUBSCRIPTION_HINT),
    }
    .raise()
}
