//! The standard functions that hooks chain to, declared without pgrx's guard.
//!
//! A hook sees every statement, and a guard costs a `sigsetjmp`, and for each ERROR an unwinding. So hooks are plain
//! functions: our own work before and after runs in guarded functions of its own, and what comes next is called from a
//! frame that owns nothing, which an ERROR can skip.

use std::ffi::{c_char, c_int};

use crate::pg_sys;

unsafe extern "C-unwind" {
    /// Calls the access method for rows until one passes the node's conditions (executor/executor.h).
    pub fn ExecScan(
        node: *mut pg_sys::ScanState,
        access: pg_sys::ExecScanAccessMtd,
        recheck: pg_sys::ExecScanRecheckMtd,
    ) -> *mut pg_sys::TupleTableSlot;
    /// Has a node start over (executor/executor.h).
    pub fn ExecReScan(node: *mut pg_sys::PlanState);
    /// Takes apart a row as far as a column (executor/tuptable.h).
    pub fn slot_getsomeattrs_int(slot: *mut pg_sys::TupleTableSlot, column: c_int);
    /// Finds a relation by its OID, null if it is not there, and counts a reference (utils/relcache.h).
    pub fn RelationIdGetRelation(relation: pg_sys::Oid) -> pg_sys::Relation;
    /// The name of a database, null if there is none.
    pub fn get_database_name(database: pgrx::pg_sys::Oid) -> *mut std::ffi::c_char;
    /// Gives a reference back (utils/relcache.h).
    pub fn RelationClose(relation: pg_sys::Relation);
    /// Makes the transaction's changes visible to its next command (access/xact.h).
    pub fn CommandCounterIncrement();
    /// Whether this process applies a subscription (replication/logicalworker.h).
    pub fn IsLogicalWorker() -> bool;
    /// SQLSTATE of the report that is being made (utils/elog.h).
    pub fn geterrcode() -> c_int;
    // The parts of `ereport`, which allocate only in ErrorContext (utils/elog.h).
    pub fn errstart(level: c_int, domain: *const c_char) -> bool;
    pub fn errcode(sqlstate: c_int) -> c_int;
    pub fn errmsg(format: *const c_char, ...) -> c_int;
    pub fn errdetail(format: *const c_char, ...) -> c_int;
    #[link_name = "__real_errfinish"]
    pub fn errfinish(file: *const c_char, line: c_int, function: *const c_char);
    /// Raises the ERROR that was just caught again (utils/elog.h).
    pub fn pg_re_throw() -> !;
    /// Copies the report that was just raised (utils/elog.h).
    #[link_name = "__real_CopyErrorData"]
    pub fn CopyErrorData() -> *mut pg_sys::ErrorData;
    /// Ends the handling of an ERROR (utils/elog.h).
    pub fn FlushErrorState();
    /// Raises an ERROR that was copied (utils/elog.h).
    pub fn ReThrowError(report: *mut pg_sys::ErrorData) -> !;
    /// Copies a tree into the current memory context (nodes/nodes.h).
    pub fn copyObjectImpl(tree: *const std::ffi::c_void) -> *mut std::ffi::c_void;
    /// Copies a value into the current memory context (utils/datum.h).
    pub fn datumCopy(value: pg_sys::Datum, by_value: bool, len: c_int) -> pg_sys::Datum;
    /// Decompresses or fetches a varlena (fmgr.h).
    pub fn pg_detoast_datum_packed(value: *mut pg_sys::varlena) -> *mut pg_sys::varlena;
    /// Handles a pending cancellation or termination (miscadmin.h).
    pub fn ProcessInterrupts();
    /// Frees everything in a memory context (utils/memutils.h).
    pub fn MemoryContextReset(context: pg_sys::MemoryContext);
    /// Frees a memory context (utils/memutils.h).
    pub fn MemoryContextDelete(context: pg_sys::MemoryContext);
    /// Allocates memory (utils/palloc.h).
    pub fn palloc(size: usize) -> *mut std::ffi::c_void;
    /// Frees memory (utils/palloc.h).
    pub fn pfree(pointer: *mut std::ffi::c_void);
    /// Adds an entry to a B-tree (access/nbtree.h).
    pub fn btinsert(
        index: pg_sys::Relation,
        values: *mut pg_sys::Datum,
        nulls: *mut bool,
        row: pg_sys::ItemPointer,
        table: pg_sys::Relation,
        check: pg_sys::IndexUniqueCheck::Type,
        is_unchanged: bool,
        info: *mut pg_sys::IndexInfo,
    ) -> bool;
    /// Finds the next entry of a B-tree (access/nbtree.h).
    pub fn btgettuple(scan: pg_sys::IndexScanDesc, direction: pg_sys::ScanDirection::Type) -> bool;
    /// Has a scan of a B-tree start over; without keys with those that it has (access/nbtree.h).
    pub fn btrescan(scan: pg_sys::IndexScanDesc, keys: pg_sys::ScanKey, count: c_int, order: pg_sys::ScanKey, _: c_int);
    /// Plans a query (optimizer/planner.h).
    pub fn standard_planner(
        query: *mut pg_sys::Query,
        text: *const c_char,
        options: c_int,
        parameters: pg_sys::ParamListInfo,
    ) -> *mut pg_sys::PlannedStmt;
    /// Finds the cheapest ways to join some relations (optimizer/paths.h).
    pub fn standard_join_search(
        root: *mut pg_sys::PlannerInfo,
        levels: c_int,
        relations: *mut pg_sys::List,
    ) -> *mut pg_sys::RelOptInfo;
    /// The same for so many relations that not all ways can be tried (optimizer/geqo.h).
    pub fn geqo(root: *mut pg_sys::PlannerInfo, count: c_int, relations: *mut pg_sys::List) -> *mut pg_sys::RelOptInfo;
    /// Prepares a query for execution (executor/executor.h).
    pub fn standard_ExecutorStart(query: *mut pg_sys::QueryDesc, flags: c_int);
    /// Runs a query (executor/executor.h).
    pub fn standard_ExecutorRun(
        query: *mut pg_sys::QueryDesc,
        direction: pg_sys::ScanDirection::Type,
        count: u64,
        #[cfg(not(feature = "pg18"))] once: bool,
    );
    /// Completes a query: fires AFTER triggers (executor/executor.h).
    pub fn standard_ExecutorFinish(query: *mut pg_sys::QueryDesc);
    /// Frees a query's executor state (executor/executor.h).
    pub fn standard_ExecutorEnd(query: *mut pg_sys::QueryDesc);
    /// Executes a utility statement (tcop/utility.h).
    pub fn standard_ProcessUtility(
        statement: *mut pg_sys::PlannedStmt,
        query: *const c_char,
        read_only: bool,
        context: pg_sys::ProcessUtilityContext::Type,
        parameters: pg_sys::ParamListInfo,
        environment: *mut pg_sys::QueryEnvironment,
        destination: *mut pg_sys::DestReceiver,
        completion: *mut pg_sys::QueryCompletion,
    );
}
