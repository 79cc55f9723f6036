//! Stops the apply worker of another extension from using a hypertable or a sharded table like a plain one.
//!
//! A partitioned table has no access method, so the worker would follow a null pointer and take the server down, again
//! after each restart. No hook sees that access. But the worker looks the table up by name, first and after each
//! invalidation. That gives the table's relation cache entry, in this process only, callbacks that raise an error.
//! PostgreSQL's executor calls none of them for a partitioned table, except for the kind of slot.

use crate::pg::catalog::{invalidation::Listener, label, lookup};
use crate::pg::error::OrochiError;
use crate::pg::executor::SlotKind;
use crate::pg::pg_sys::{self, Oid, Relation, TableAmRoutine};
use crate::pg::{LockMode, OpenRel, Rel};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::LazyLock;

/// Every other callback needs a row that one of these has found.
static ROUTINE: LazyLock<TableAmRoutine> = LazyLock::new(|| TableAmRoutine {
    type_: pg_sys::NodeTag::T_TableAmRoutine,
    slot_callbacks: Some(slot_callbacks),
    scan_begin: Some(scan_begin),
    index_fetch_begin: Some(index_fetch_begin),
    tuple_insert: Some(tuple_insert),
    multi_insert: Some(multi_insert),
    ..Default::default()
});

thread_local! {
    /// For each schema, the count of invalidations at which its tables were guarded.
    static GUARDED: RefCell<HashMap<Oid, u64>> = RefCell::default();
}

/// For `OAT_NAMESPACE_SEARCH` in such a worker.
#[pg_guard]
pub extern "C-unwind" fn before_lookup(schema: Oid) {
    static INVALIDATIONS: Listener = Listener::new(drop);
    let count = INVALIDATIONS.count();
    if GUARDED.with_borrow_mut(|guarded| guarded.insert(schema, count)) == Some(count) {
        return;
    }
    for table in [label::HYPERTABLE, label::DISTRIBUTED].into_iter().flat_map(label::relations) {
        if lookup::relation_schema(table) != schema {
            continue;
        }
        let Some(open) = OpenRel::try_table(table, LockMode::AccessShare) else { continue };
        if open.rel().is_partitioned() {
            // PRIVATE: [relcache] In another extension's apply worker, gives hypertables and sharded tables an
            // `rd_tableam` whose callbacks raise an error.
            // Check: Code that tests `rd_tableam` of a partitioned table: `table_slot_callbacks`, `get_relation_info`.
            // SAFETY: the entry is open, and belongs to this process. PostgreSQL never frees a routine.
            unsafe { (*open.rel().raw()).rd_tableam = &*ROUTINE };
        }
        open.unlock(LockMode::AccessShare);
    }
}

/// # Safety
/// The table must be open.
#[pg_guard]
unsafe extern "C-unwind" fn refuse(table: Relation) -> ! {
    // SAFETY: PostgreSQL's interface passes each callback an open table.
    let name = unsafe { Rel::new(table) }.name();
    OrochiError::OperationFailed {
        what: format!("cannot access partitioned table \"{name}\" as a heap"),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "Its rows are in chunks or shards, and an extension has bypassed the executor.".into(),
        hint: Some("Have the extension apply changes with SQL statements."),
    }
    .raise()
}

extern "C-unwind" fn slot_callbacks(_table: Relation) -> *const pg_sys::TupleTableSlotOps {
    SlotKind::Virtual.ops()
}

macro_rules! refusing_callbacks {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)+) => {$(
        unsafe extern "C-unwind" fn $name(table: Relation, $($argument: $type),*) $(-> $result)? {
            // SAFETY: the caller has found this callback in the open table. This frame owns nothing.
            unsafe { refuse(table) }
        }
    )+};
}

refusing_callbacks! {
    fn scan_begin(
        _snapshot: pg_sys::Snapshot, _count: i32, _keys: pg_sys::ScanKey, _shared: pg_sys::ParallelTableScanDesc, _flags: u32
    ) -> pg_sys::TableScanDesc;
    fn index_fetch_begin() -> *mut pg_sys::IndexFetchTableData;
    fn tuple_insert(_row: *mut pg_sys::TupleTableSlot, _command: u32, _options: i32, _bulk: pg_sys::BulkInsertState);
    fn multi_insert(
        _rows: *mut *mut pg_sys::TupleTableSlot, _count: i32, _command: u32, _options: i32, _bulk: pg_sys::BulkInsertState
    );
}
