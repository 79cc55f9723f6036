//! Counts statements on distributed and reference tables, their failures, and the shards that they access.

use crate::cluster::metadata::placement;
use crate::cluster::participant;
use crate::monitor::counters::{self, Counter};
use crate::pg::memory::reserve;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{Oid, QueryDesc};
use crate::pg::server::{self, process};
use crate::pg::transaction::callbacks::{self, Event, SubEvent};
use crate::pg::transaction::ids::SubXid;
use pgrx::pg_guard;
use std::cell::Cell;
use std::sync::Once;

static FIRST_STATEMENT: Once = Once::new();

thread_local! {
    /// The transaction nesting level of the outermost distributed statement, while the executor is working on it. An abort that finds
    /// it set is that statement's failure.
    static EXECUTING_AT: Cell<Option<i32>> = const { Cell::new(None) };
    /// The query that has started last, if it is distributed. Only its address is used.
    static LAST_DISTRIBUTED: Cell<*mut QueryDesc> = const { Cell::new(std::ptr::null_mut()) };
}

/// Before any query starts, which may have the address of an earlier one.
#[inline]
pub fn forget_last() {
    if is_active() {
        LAST_DISTRIBUTED.set(std::ptr::null_mut());
    }
}

/// Counts a statement. If this returns true, call [`leave`] once it has started.
///
/// # Safety
/// `query` must be about to start.
#[pg_guard]
pub unsafe extern "C-unwind" fn start(query: *mut QueryDesc) -> bool {
    // SAFETY: the query lives until the executor ends.
    if !is_distributed(unsafe { Ref::of(query) }) {
        return false;
    }
    LAST_DISTRIBUTED.set(query);
    FIRST_STATEMENT.call_once(|| {
        callbacks::register(at_transaction_event);
        callbacks::register_sub(at_subtransaction_event);
    });
    let is_counted = is_outermost();
    if is_counted {
        counters::add(Counter::DistributedQueries, 1);
        EXECUTING_AT.set(Some(server::transaction_level()));
    }
    is_counted
}

pub fn leave() {
    EXECUTING_AT.set(None);
}

/// False for the fragments of a statement, here or on other nodes, and for the queries of its triggers and functions.
fn is_outermost() -> bool {
    EXECUTING_AT.get().is_none() && !participant::is_active()
}

fn is_distributed(query: Ref<QueryDesc>) -> bool {
    // SAFETY: a query in the executor has a plan.
    let plan = unsafe { Ref::of(query.plannedstmt) };
    // A portal can be closed in a failed subtransaction, where the catalog cannot be read.
    server::in_transaction()
        && !process::is_parallel_worker()
        && (LAST_DISTRIBUTED.get() == query.raw() || placement::is_distributed(plan))
}

/// Whether this backend has ever started a distributed statement.
#[inline]
pub fn is_active() -> bool {
    FIRST_STATEMENT.is_completed()
}

/// Runs one stage of a started query.
pub unsafe fn watch(query: *mut QueryDesc, stage: &dyn Fn()) {
    // SAFETY: the executor hooks pass a started query, which lives until ExecutorEnd.
    let is_watched = is_active() && is_outermost() && unsafe { enter(query) };
    stage();
    if is_watched {
        leave();
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn enter(query: *mut QueryDesc) -> bool {
    reserve::hold();
    // SAFETY: `watch` passes a started query, which lives until ExecutorEnd.
    EXECUTING_AT.set(is_distributed(unsafe { Ref::of(query) }).then(server::transaction_level));
    EXECUTING_AT.get().is_some()
}

#[pg_guard]
pub extern "C-unwind" fn count_shards(query: Ref<QueryDesc>) {
    let Some(executor) = query.executor().filter(|_| is_distributed(query)) else { return };
    let mut shards = Vec::new();
    executor.for_each_open_table(|table, _| {
        if table.is_partition() {
            shards.extend(placement::shard_of(table.oid()).map(Oid::to_u32));
        }
    });
    shards.sort_unstable();
    shards.dedup();
    counters::add(Counter::ShardsAccessed, shards.len() as u64);
}

extern "C-unwind" fn at_transaction_event(event: Event) {
    if event == Event::Abort {
        count_failure();
    }
}

extern "C-unwind" fn at_subtransaction_event(event: SubEvent, _: SubXid, _: SubXid) {
    if event == SubEvent::Abort {
        count_failure();
    }
}

fn count_failure() {
    if EXECUTING_AT.get().is_some_and(|level| level >= server::transaction_level()) {
        counters::add(Counter::ExecutorFailures, 1);
        leave();
    }
}
