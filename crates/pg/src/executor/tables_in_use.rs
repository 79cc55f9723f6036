//! Refuses DDL on tables that a running query of this session has yet to read.
//!
//! Locks do not stop the session that holds them, and `CheckTableNotInUse` knows only open relations. Some plans open a
//! table when they reach it, or read it on another node. They list it here instead.

use super::Executor;
use crate::catalog::RelKind;
use crate::catalog::{names, relations};
use crate::error::{OrRaise, OrochiError};
use crate::ffi::headers;
use crate::memory::exhaustion;
use crate::node::Ref;
use crate::pg_sys::{self, ObjectAccessType, Oid, PlannedStmt};
use crate::transaction::callbacks::{self, Event, SubEvent};
use crate::transaction::ids::SubXid;
use crate::transaction::snapshot::Snap;
use crate::transaction::state;
use crate::{LockMode, OpenRel, partition};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::{Cell, RefCell};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Which partitions of the listed tables a query may read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Partitions {
    Listed,
    /// They are chosen at run time.
    All,
}

struct Entry {
    id: u64,
    subtransaction: SubXid,
    /// Set if the tables are the range table of this executor. Only the address is used.
    plan_of: Option<*mut pg_sys::EState>,
    tables: Vec<Oid>,
    partitions: Partitions,
    /// Relations that the session has created since, such as new chunks. The query sees none of their rows.
    newer: Vec<Oid>,
}

impl Entry {
    fn covers(&self, table: Oid, ancestors: &[Oid]) -> bool {
        if self.tables.contains(&table) {
            return true;
        }
        self.partitions == Partitions::All
            && !self.newer.contains(&table)
            && ancestors.iter().any(|ancestor| self.tables.contains(ancestor))
    }
}

static IS_ANY: AtomicBool = AtomicBool::new(false);

thread_local! {
    static ENTRIES: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
    static LAST_ID: Cell<u64> = const { Cell::new(0) };
}

/// Removes an entry when its executor's memory is freed.
struct Registration(u64);

impl Drop for Registration {
    fn drop(&mut self) {
        retain(|entry| entry.id != self.0);
    }
}

fn retain(keeps: impl Fn(&Entry) -> bool) {
    if !is_any() || exhaustion::is_exiting() {
        return;
    }
    // The variable is gone while the process exits.
    let _ = ENTRIES.try_with(|entries| {
        entries.borrow_mut().retain(keeps);
        IS_ANY.store(!entries.borrow().is_empty(), Relaxed);
    });
}

/// The memory of a failed query may outlive its transaction.
extern "C-unwind" fn at_transaction_event(event: Event) {
    if event == Event::Abort {
        retain(|_| false);
    }
}

extern "C-unwind" fn at_subtransaction_event(event: SubEvent, id: SubXid, _parent: SubXid) {
    if event == SubEvent::Abort {
        retain(|entry| entry.subtransaction < id);
    }
}

/// Protects all tables of a query's plan until the query ends.
pub fn protect_plan(executor: Executor, partitions: Partitions) {
    let plan_of = Some(executor.raw());
    let is_same = |entry: &Entry| entry.plan_of == plan_of && entry.partitions == partitions;
    if ENTRIES.with_borrow(|entries| entries.iter().any(is_same)) {
        return;
    }
    let entries = executor.statement().into_iter().flat_map(|plan| plan.entries());
    let tables = entries.filter(|entry| entry.relation_kind() != RelKind::VIEW).filter_map(|entry| entry.relation());
    add(executor, plan_of, tables.collect(), partitions);
}

/// The same for tables that are not in the plan.
pub fn protect(executor: Executor, tables: Vec<Oid>, partitions: Partitions) {
    if !tables.is_empty() {
        add(executor, None, tables, partitions);
    }
}

fn add(executor: Executor, plan_of: Option<*mut pg_sys::EState>, tables: Vec<Oid>, partitions: Partitions) {
    static CALLBACKS: Once = Once::new();
    CALLBACKS.call_once(|| {
        callbacks::register(at_transaction_event);
        callbacks::register_sub(at_subtransaction_event);
    });
    let id = LAST_ID.get() + 1;
    LAST_ID.set(id);
    executor.context().own(Registration(id));
    let entry = Entry { id, subtransaction: SubXid::current(), plan_of, tables, partitions, newer: Vec::new() };
    ENTRIES.with_borrow_mut(|entries| entries.push(entry));
    IS_ANY.store(true, Relaxed);
}

#[inline]
pub fn is_any() -> bool {
    IS_ANY.load(Relaxed)
}

/// For an operation that is about to change a table.
pub fn check(table: Oid, operation: &str) -> Result<(), OrochiError> {
    if !is_any() {
        return Ok(());
    }
    let ancestors = Vec::from_iter(partition::ancestors(table));
    if !ENTRIES.with_borrow(|entries| entries.iter().any(|entry| entry.covers(table, &ancestors))) {
        return Ok(());
    }
    let name = names::display(names::relation(table));
    Err(OrochiError::OperationFailed {
        what: format!("cannot {operation} \"{name}\" because it is being used by active queries in this session"),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
        detail: "A query or cursor that has not ended may still read the table.".into(),
        hint: Some("Close the cursor first, or store the query's result and loop over that."),
    })
}

/// Every way to drop, truncate, rewrite or detach a table calls `object_access_hook`, also without a statement.
#[pg_guard]
pub extern "C-unwind" fn on_access(access: ObjectAccessType::Type, catalog: Oid, table: Oid, column: i32) {
    if catalog != pg_sys::RelationRelationId && catalog != Oid::from(headers::InheritsRelationId) {
        return;
    }
    let is_exclusive =
        || OpenRel::again(table).is_some_and(|open| open.rel().is_locked_by_me(LockMode::AccessExclusive));
    let operation = match (access, column) {
        (ObjectAccessType::OAT_POST_CREATE, 0) => {
            return ENTRIES.with_borrow_mut(|entries| entries.iter_mut().for_each(|entry| entry.newer.push(table)));
        }
        (ObjectAccessType::OAT_DROP, 0) => "DROP TABLE",
        (ObjectAccessType::OAT_TRUNCATE, _) => "TRUNCATE",
        // What needs a weaker lock is safe for the queries of other sessions too.
        _ if is_exclusive() => "ALTER TABLE",
        _ => return,
    };
    check(table, operation).or_raise();
}

/// For a plan that runs with an earlier snapshot, and whose tables could not be protected since then.
pub fn check_own_rewrites(plan: Ref<PlannedStmt>, snapshot: Snap) -> Result<(), OrochiError> {
    if !state::has_written() {
        return Ok(());
    }
    let mut tables = plan.entries().filter_map(|entry| entry.relation());
    let Some(table) = tables.find(|table| relations::is_rewritten_by_me_since(*table, snapshot)) else { return Ok(()) };
    Err(OrochiError::OperationFailed {
        what: format!("could not read table {}", relations::sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
        detail: "This transaction has truncated or rewritten the table since the query began.".into(),
        hint: Some("Finish the query first."),
    })
}

/// `CheckTableNotInUse`, which also knows the tables that are listed here. The caller's must be the only reference.
pub fn require_unused(table: &OpenRel, operation: &std::ffi::CStr) {
    // SAFETY: the table is open, and the name is terminated.
    unsafe { pg_sys::CheckTableNotInUse(table.rel().raw(), operation.as_ptr()) };
    check(table.rel().oid(), &operation.to_string_lossy()).or_raise();
}
