//! The index access method's callbacks. It has no scan callbacks, so the planner makes no index paths from it.

use super::block_set::{self, BlockSet};
use super::build;
use super::directory::{self, Directory};
use crate::pg::access::tid::Tid;
use crate::pg::catalog::{self, RelKind, lookup, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::index::build_scan::Build;
use crate::pg::index::{index_pages, reloptions, vacuum};
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, Datum, IndexBulkDeleteResult, IndexInfo, IndexOptInfo, IndexVacuumInfo, Relation};
use crate::pg::{LockMode, OpenRel, Rel};
use pgrx::{PgBox, pg_guard};
use std::ffi::{c_char, c_void};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_IN_USE: AtomicBool = AtomicBool::new(false);

/// The address of [`estimate_cost`], taken in one place so that it is unique. It identifies the access method.
static ESTIMATE_COST: pg_sys::amcostestimate_function = Some(estimate_cost);

/// The result of the handler function.
pub fn routine() -> *mut pg_sys::IndexAmRoutine {
    IS_IN_USE.store(true, Relaxed);
    // SAFETY: the tag is that of the structure, for which all zeros is valid.
    let mut routine = unsafe { PgBox::<pg_sys::IndexAmRoutine>::alloc_node(pg_sys::NodeTag::T_IndexAmRoutine) };
    routine.amcanmulticol = true;
    // Allows HOT updates of indexed columns, for which `aminsert` is still called.
    #[cfg(not(feature = "pg15"))]
    {
        routine.amsummarizing = true;
    }
    routine.amvalidate = Some(validate);
    routine.amoptions = Some(options);
    routine.ambuild = Some(build);
    routine.ambuildempty = Some(build_empty);
    routine.ambuildphasename = Some(phase_name);
    routine.aminsert = Some(insert);
    routine.ambulkdelete = Some(bulk_delete);
    routine.amvacuumcleanup = Some(vacuum::cleanup);
    routine.amcostestimate = ESTIMATE_COST;
    routine.ambeginscan = Some(begin_scan);
    routine.amrescan = Some(rescan);
    routine.amendscan = Some(end_scan);
    routine.into_pg()
}

/// False as long as this process has opened no columnstore index.
#[inline]
pub fn is_in_use() -> bool {
    IS_IN_USE.load(Relaxed)
}

fn is_own_estimator(address: Option<usize>) -> bool {
    address == ESTIMATE_COST.map(|function| function as usize)
}

/// Whether a relation is a columnstore index with storage.
#[inline]
pub fn is_columnstore(index: Rel) -> bool {
    // SAFETY: the relation is open, so it has its pg_class row. Its routine is null unless it is an index.
    let (kind, routine) = unsafe { ((*(*index.raw()).rd_rel).relkind, (*index.raw()).rd_indam.as_ref()) };
    RelKind::new(kind) == RelKind::INDEX
        && routine.is_some_and(|routine| is_own_estimator(routine.amcostestimate.map(|function| function as usize)))
}

/// The same for an index that the planner considers. Raises nothing.
#[inline]
pub fn is_planned_columnstore(index: &IndexOptInfo) -> bool {
    !index.hypothetical && is_own_estimator(index.amcostestimate.map(|function| function as usize))
}

/// Whether a table has a columnstore index, which need not be valid. Opens no index.
pub fn is_indexed(table: Rel) -> bool {
    // SAFETY: a cache lookup of a constant name, which tolerates a missing method.
    let method = || unsafe { pg_sys::get_am_oid(c"columnstore".as_ptr(), true) };
    let is_own = |class: pg_sys::FormData_pg_class| !catalog::is_builtin(class.relam) && class.relam == method();
    table.has_indexes() && table.index_oids().into_iter().filter_map(relations::class).any(is_own)
}

/// A flag for each of the table's columns, up to the last indexed one.
pub fn indexed_columns(index: Rel) -> Vec<bool> {
    let numbers = index.indexed_columns();
    (1..=numbers.iter().copied().max().unwrap_or(0)).map(|number| numbers.contains(&number)).collect()
}

/// The error for a definition that the index cannot keep current.
pub fn unsupported(feature: &str) -> OrochiError {
    OrochiError::Unsupported {
        what: format!("columnstore indexes do not support {feature}"),
        hint: Some("Index plain columns. Queries evaluate expressions and conditions on them."),
    }
}

/// Opens the table of an index. The caller must have locked it.
pub fn open_table(index: Rel) -> OpenRel {
    let table = lookup::index_table(index.oid()).ok_or(OrochiError::NoSuchRelation { oid: index.oid() });
    OpenRel::table(table.or_raise(), LockMode::NoLock)
}

#[pg_guard]
unsafe extern "C-unwind" fn build(
    table: Relation,
    index: Relation,
    info: *mut IndexInfo,
) -> *mut pg_sys::IndexBuildResult {
    // SAFETY: `index_build` holds both relations open, and owns `info`, until this returns.
    let (build, info) = unsafe { (Build::new(Rel::new(table), Rel::new(index), info), *info) };
    if !info.ii_Expressions.is_null() {
        unsupported("expressions").raise();
    }
    // A HOT update can take a row out of a partial index without any call.
    if !info.ii_Predicate.is_null() {
        unsupported("WHERE clauses").raise();
    }
    Directory::of(build.index).create();
    // Until a concurrent build is ready, nothing reports changes to it. Its validation fills it.
    let rows = if info.ii_Concurrent { 0 } else { build::fill(&build).or_raise() };
    // Changed blocks are not counted, so the table keeps its `reltuples`.
    Context::current().alloc(pg_sys::IndexBuildResult { heap_tuples: -1.0, index_tuples: rows as f64 })
}

#[pg_guard]
unsafe extern "C-unwind" fn build_empty(index: Relation) {
    // SAFETY: `index_build` holds the index open until this returns.
    index_pages::write_initial(unsafe { Rel::new(index) }, &directory::initial_metapage());
}

extern "C-unwind" fn phase_name(phase: i64) -> *mut c_char {
    let found = (1..).zip(build::PHASES).find(|(number, _)| *number == phase);
    found.map_or(std::ptr::null_mut(), |(_, name)| name.as_ptr().cast_mut())
}

/// Every call tests the block's bit. `indexUnchanged` says nothing about the block that a row has moved to, and a block can be
/// refreshed between two calls of one statement.
#[pg_guard]
unsafe extern "C-unwind" fn insert(
    index: Relation,
    _values: *mut Datum,
    _nulls: *mut bool,
    tid: pg_sys::ItemPointer,
    _table: Relation,
    _check: pg_sys::IndexUniqueCheck::Type,
    _is_unchanged: bool,
    info: *mut IndexInfo,
) -> bool {
    // SAFETY: the executor passes an open index and a TID. The description is null or valid.
    let (index, tid, info) = unsafe { (Rel::new(index), Tid::from(*tid), info.as_ref()) };
    // The validation of a concurrent build inserts every row, although none has changed.
    if !info.is_some_and(|info| info.ii_Concurrent) {
        Directory::of(index).mark_changed(tid.block()).or_raise();
    }
    false
}

#[pg_guard]
unsafe extern "C-unwind" fn bulk_delete(
    info: *mut IndexVacuumInfo,
    result: *mut IndexBulkDeleteResult,
    _is_dead: pg_sys::IndexBulkDeleteCallback,
    _state: *mut c_void,
) -> *mut IndexBulkDeleteResult {
    // SAFETY: the caller owns `info`, and holds its index open, until this returns.
    let (index, is_validation) = unsafe { (Rel::new((*info).index), (*info).report_progress) };
    let table = open_table(index);
    if is_validation {
        build::fill(&Build::concurrent(table.rel(), index)).or_raise();
    } else if table.rel().is_heap() {
        mark_deletions(table.rel(), Directory::of(index)).or_raise();
    }
    // `amvacuumcleanup` estimates the rows if there is no result.
    result
}

/// Marks every block that is not all-visible as changed. A dead line pointer keeps its block in that state until this has run.
fn mark_deletions(table: Rel, directory: Directory) -> Result<(), OrochiError> {
    let heap_blocks = table.physical_blocks();
    for segment in 0..block_set::segment_count(heap_blocks) {
        vacuum::delay_point();
        let all_visible = BlockSet::all_visible(table, block_set::blocks_of(segment, heap_blocks));
        if !directory.entry(segment)?.current.and_not(&all_visible).is_empty() {
            directory.update(segment, |entry| entry.current = entry.current.and(&all_visible))?;
        }
    }
    Ok(())
}

extern "C-unwind" fn validate(_class: pg_sys::Oid) -> bool {
    true
}

#[pg_guard]
unsafe extern "C-unwind" fn options(given: Datum, validate: bool) -> *mut pg_sys::bytea {
    // SAFETY: PostgreSQL passes the text array of the WITH clause, or a null pointer.
    unsafe { reloptions::parse(given, validate, &[]) }
}

fn no_index_scans() -> ! {
    OrochiError::Unsupported { what: "columnstore indexes do not support index scans".into(), hint: None }.raise()
}

#[pg_guard]
unsafe extern "C-unwind" fn estimate_cost(
    _root: *mut pg_sys::PlannerInfo,
    _path: *mut pg_sys::IndexPath,
    _loops: f64,
    startup_cost: *mut f64,
    total_cost: *mut f64,
    selectivity: *mut f64,
    correlation: *mut f64,
    pages: *mut f64,
) {
    const PROHIBITIVE_COST: f64 = f64::MAX / 1e10;
    // SAFETY: the planner passes the addresses of its own variables.
    unsafe {
        (*startup_cost, *total_cost) = (PROHIBITIVE_COST, PROHIBITIVE_COST);
        (*selectivity, *correlation, *pages) = (1.0, 0.0, 1.0);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin_scan(_index: Relation, _keys: i32, _orders: i32) -> pg_sys::IndexScanDesc {
    no_index_scans()
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(
    _scan: pg_sys::IndexScanDesc,
    _keys: pg_sys::ScanKey,
    _key_count: i32,
    _orders: pg_sys::ScanKey,
    _order_count: i32,
) {
    no_index_scans()
}

extern "C-unwind" fn end_scan(_scan: pg_sys::IndexScanDesc) {}
