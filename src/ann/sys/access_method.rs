//! The callbacks of an index access method that orders by distance. They turn PostgreSQL's pointers into handles and call an [`AccessMethod`].
//!
//! Only the extension creates operator classes, and the key of each is a varlena.

use super::recheck::Recheck;
use super::scan_node::{self, ScanNode};
use crate::pg::access::tid::Tid;
use crate::pg::index::build_scan::{Build, Row};
use crate::pg::index::path::OrderedPath;
use crate::pg::index::reloptions::{self, IntOption};
use crate::pg::index::vacuum::{self, Removed};
use crate::pg::memory::{Context, ScratchContext};
use crate::pg::pg_sys::{
    self, Datum, IndexBuildResult, IndexBulkDeleteResult, IndexInfo, IndexScanDesc, Relation, ScanKey,
};
use crate::pg::{Rel, compat};
use pgrx::datum::Internal;
use pgrx::{PgBox, PgMemoryContexts, pg_guard};
use std::ffi::{CStr, c_char, c_void};

/// The cost of a path that must not be chosen.
const PROHIBITIVE_COST: f64 = f64::MAX / 1e10;

pub trait AccessMethod {
    type Scan: OrderedScan;
    const OPTIONS: &[IntOption];
    /// Phases in `pg_stat_progress_create_index`, numbered from 1.
    const BUILD_PHASES: &[&CStr];

    /// Returns the number of rows in the table, and of entries in the index.
    fn build(build: &Build) -> (f64, u64);
    /// Writes the init fork of an unlogged index.
    fn build_empty(index: Rel);
    /// Runs in a memory context that is freed after the row.
    fn insert(index: Rel, row: &Row);
    fn bulk_delete(index: Rel, is_dead: impl Fn(Tid) -> bool) -> Removed;
}

/// The state of a scan from its first `amrescan` on. It is dropped with the query's memory after an error.
pub trait OrderedScan {
    /// Startup and total cost; `None` if the path must not be chosen.
    fn costs(path: &OrderedPath) -> Option<(f64, f64)>;
    /// `node` is `None` for a scan that has not passed through `ExecutorStart`.
    fn new(index: Rel<'static>, node: Option<ScanNode>, recheck: Recheck) -> Self;
    fn rescan(&mut self);
    fn next(&mut self) -> Option<Tid>;
    fn end(self);
}

/// The result of the access method's handler function.
pub fn routine<M: AccessMethod>() -> Internal {
    // SAFETY: the tag is that of the structure, for which all zeros is valid.
    let mut routine = unsafe { PgBox::<pg_sys::IndexAmRoutine>::alloc_node(pg_sys::NodeTag::T_IndexAmRoutine) };
    scan_node::note_use();
    routine.amsupport = 1;
    routine.amcanorderbyop = true;
    routine.amcaninclude = true;
    routine.amoptionalkey = true;
    routine.amusemaintenanceworkmem = true;
    routine.amparallelvacuumoptions = pg_sys::VACUUM_OPTION_PARALLEL_BULKDEL as u8;
    routine.amvalidate = Some(VALIDATE);
    routine.amoptions = Some(options::<M>);
    routine.ambuild = Some(build::<M>);
    routine.ambuildempty = Some(build_empty::<M>);
    routine.ambuildphasename = Some(phase_name::<M>);
    routine.aminsert = Some(insert::<M>);
    routine.ambulkdelete = Some(bulk_delete::<M>);
    routine.amvacuumcleanup = Some(vacuum::cleanup);
    routine.amcostestimate = Some(estimate_cost::<M::Scan>);
    routine.ambeginscan = Some(begin_scan::<M::Scan>);
    routine.amrescan = Some(rescan::<M::Scan>);
    routine.amgettuple = Some(next_row::<M::Scan>);
    routine.amendscan = Some(end_scan::<M::Scan>);
    Internal::from(Some(Datum::from(routine.into_pg())))
}

/// Whether this database has an index access method of that name, and this library implements it.
pub fn is_our_method(name: &std::ffi::CStr) -> bool {
    // SAFETY: the catalog is only read in a transaction. Both lookups tolerate a missing method.
    unsafe {
        pg_sys::IsTransactionState()
            && pg_sys::MyDatabaseId != pg_sys::InvalidOid
            && pg_sys::GetIndexAmRoutineByAmId(pg_sys::get_am_oid(name.as_ptr(), true), true)
                .as_ref()
                .is_some_and(is_our_routine)
    }
}

/// Whether a routine comes from [`routine`].
pub(super) fn is_our_routine(routine: &pg_sys::IndexAmRoutine) -> bool {
    routine.amvalidate.is_some_and(|function| std::ptr::fn_addr_eq(function, VALIDATE))
}

/// The address of [`validate`], taken in one place so that it is unique.
static VALIDATE: unsafe extern "C-unwind" fn(pg_sys::Oid) -> bool = validate;

#[pg_guard]
unsafe extern "C-unwind" fn validate(_class: pg_sys::Oid) -> bool {
    true
}

#[pg_guard]
unsafe extern "C-unwind" fn options<M: AccessMethod>(given: Datum, validate: bool) -> *mut pg_sys::bytea {
    // SAFETY: PostgreSQL passes the text array of the WITH clause, or a null pointer.
    unsafe { reloptions::parse(given, validate, M::OPTIONS) }
}

#[pg_guard]
unsafe extern "C-unwind" fn build<M: AccessMethod>(
    table: Relation,
    index: Relation,
    info: *mut IndexInfo,
) -> *mut IndexBuildResult {
    // SAFETY: `index_build` holds both relations open, and owns `info`, until this returns.
    let (rows, entries) = M::build(&unsafe { Build::new(Rel::new(table), Rel::new(index), info) });
    Context::current().alloc(IndexBuildResult { heap_tuples: rows, index_tuples: entries as f64 })
}

#[pg_guard]
unsafe extern "C-unwind" fn build_empty<M: AccessMethod>(index: Relation) {
    // SAFETY: `index_build` holds the index open until this returns.
    M::build_empty(unsafe { Rel::new(index) });
}

extern "C-unwind" fn phase_name<M: AccessMethod>(phase: i64) -> *mut c_char {
    let found = (1..).zip(M::BUILD_PHASES).find(|(number, _)| *number == phase);
    found.map_or(std::ptr::null_mut(), |(_, name)| name.as_ptr().cast_mut())
}

#[pg_guard]
unsafe extern "C-unwind" fn insert<M: AccessMethod>(
    index: Relation,
    values: *mut Datum,
    nulls: *mut bool,
    tid: pg_sys::ItemPointer,
    _table: Relation,
    _check: pg_sys::IndexUniqueCheck::Type,
    _unchanged: bool,
    _info: *mut IndexInfo,
) -> bool {
    // SAFETY: the executor passes an open index, and a value and a null flag for each of its columns.
    if let Some(row) = unsafe { Row::new(index, tid, values, nulls) } {
        let _scratch = ScratchContext::enter();
        M::insert(row.index, &row);
    }
    false
}

#[pg_guard]
unsafe extern "C-unwind" fn bulk_delete<M: AccessMethod>(
    info: *mut pg_sys::IndexVacuumInfo,
    result: *mut IndexBulkDeleteResult,
    callback: pg_sys::IndexBulkDeleteCallback,
    state: *mut c_void,
) -> *mut IndexBulkDeleteResult {
    // SAFETY: VACUUM passes an open index, its previous result, and a callback with the matching state. The callback only
    // reads the TID. That of CREATE INDEX CONCURRENTLY can raise an error.
    unsafe {
        let index = Rel::new((*info).index);
        let is_dead = |mut tid: Tid| {
            callback.is_some_and(|callback| pg_sys::ffi::pg_guard_ffi_boundary(|| callback(tid.as_ptr(), state)))
        };
        vacuum::report(result, index, M::bulk_delete(index, is_dead))
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn estimate_cost<S: OrderedScan>(
    root: *mut pg_sys::PlannerInfo,
    path: *mut pg_sys::IndexPath,
    _loops: f64,
    startup: *mut f64,
    total: *mut f64,
    selectivity: *mut f64,
    correlation: *mut f64,
    pages: *mut f64,
) {
    // SAFETY: the planner passes the path that it is costing, and pointers to its own variables for the results.
    unsafe {
        (*startup, *total) = OrderedPath::new(root, path).and_then(|path| S::costs(&path)).unwrap_or_else(|| {
            compat::disable(&mut (*path).path);
            (PROHIBITIVE_COST, PROHIBITIVE_COST)
        });
        (*selectivity, *correlation, *pages) = (1.0, 0.0, 0.0);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin_scan<S: OrderedScan>(index: Relation, keys: i32, orders: i32) -> IndexScanDesc {
    // SAFETY: the index is open. The descriptor and its state are allocated in the same memory context.
    unsafe {
        let scan = pg_sys::RelationGetIndexScan(index, keys, orders);
        (*scan).opaque = PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(None::<S>).cast();
        scan
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan<S: OrderedScan>(
    scan: IndexScanDesc,
    _keys: ScanKey,
    _key_count: i32,
    orders: ScanKey,
    order_count: i32,
) {
    // SAFETY: `begin_scan` has allocated the state, and space for the ORDER BY keys. The first call directly follows it, in the
    // query's memory context, and the executor node that passes `orders` outlives its scan.
    let state = unsafe {
        compat::count_scan((*scan).indexRelation);
        compat::count_search(&mut *scan);
        if !orders.is_null() && order_count > 0 {
            std::ptr::copy(orders, (*scan).orderByData, order_count as usize);
        }
        (*(*scan).opaque.cast::<Option<S>>()).get_or_insert_with(|| {
            let node = ScanNode::find(orders);
            S::new(Rel::new((*scan).indexRelation), node, Recheck::new(scan, node))
        })
    };
    state.rescan();
}

#[pg_guard]
unsafe extern "C-unwind" fn next_row<S: OrderedScan>(
    scan: IndexScanDesc,
    _direction: pg_sys::ScanDirection::Type,
) -> bool {
    // SAFETY: `begin_scan` has allocated the descriptor with this state type, and the callbacks of one scan do not nest.
    unsafe {
        let Some(tid) = (*(*scan).opaque.cast::<Option<S>>()).as_mut().and_then(S::next) else { return false };
        ((*scan).xs_heaptid, (*scan).xs_recheck, (*scan).xs_recheckorderby) = (tid.raw(), false, false);
    }
    true
}

#[pg_guard]
unsafe extern "C-unwind" fn end_scan<S: OrderedScan>(scan: IndexScanDesc) {
    // SAFETY: `begin_scan` has allocated the descriptor with this state type, and no other callback is running.
    if let Some(state) = unsafe { (*(*scan).opaque.cast::<Option<S>>()).take() } {
        state.end();
    }
}
