//! PostgreSQL 18.

use crate::catalog::foreign_key::ForeignKey;
use crate::ffi::headers;
use crate::pg_sys;
use std::ffi::{c_char, c_int};

/// `index_beginscan` without order-by keys and without instrumentation.
///
/// # Safety
/// As for `index_beginscan`.
pub unsafe fn index_beginscan(
    table: pg_sys::Relation,
    index: pg_sys::Relation,
    snapshot: pg_sys::Snapshot,
    keys: i32,
) -> pg_sys::IndexScanDesc {
    // SAFETY: both relations are open, and `snapshot` outlives the scan, as `index_beginscan` requires.
    unsafe { pg_sys::index_beginscan(table, index, snapshot, std::ptr::null_mut(), keys, 0) }
}

/// The run-time pruning information of an Append, or null.
///
/// # Safety
/// Both must be valid, and the one be part of the other.
pub unsafe fn pruning(plan: *mut pg_sys::PlannedStmt, append: *mut pg_sys::Append) -> *mut pg_sys::PartitionPruneInfo {
    // SAFETY: `append` is a valid plan node, which is only read.
    match unsafe { (*append).part_prune_index } {
        ..0 => std::ptr::null_mut(),
        // SAFETY: `append` belongs to `plan`, so a non-negative index is within `partPruneInfos`.
        place => unsafe { pg_sys::list_nth((*plan).partPruneInfos, place).cast() },
    }
}

/// Fills the core part of a parallel scan's shared state.
///
/// # Safety
/// Both must be valid.
pub unsafe fn init_parallel_scan(relation: pg_sys::Relation, shared: *mut pg_sys::ParallelTableScanDescData) {
    // SAFETY: `relation` is open, and `shared` is a valid descriptor that no worker uses yet.
    unsafe {
        (*shared).phs_locator = (*relation).rd_locator;
        (*shared).phs_syncscan = false;
    }
}

/// From 18 on bitmap scans leave prefetching to the access method.
///
/// # Safety
/// None.
pub unsafe fn stop_bitmap_prefetch(_scan: *mut pg_sys::BitmapHeapScanState) {}

crate::ffi::externs::guarded! {
    /// Rewrites a table, and closes it (commands/cluster.h).
    fn cluster_rel(table: pg_sys::Relation, index: pg_sys::Oid, options: *const u32);
    /// Makes an entry of pg_constraint (catalog/pg_constraint.h).
    fn CreateConstraintEntry(
        name: *const c_char,
        schema: pg_sys::Oid,
        kind: c_char,
        deferrable: bool,
        deferred: bool,
        enforced: bool,
        validated: bool,
        parent: pg_sys::Oid,
        relation: pg_sys::Oid,
        key: *const i16,
        keys: c_int,
        all_keys: c_int,
        domain: pg_sys::Oid,
        index: pg_sys::Oid,
        foreign_relation: pg_sys::Oid,
        foreign_key: *const i16,
        foreign_to_own: *const pg_sys::Oid,
        foreign_to_foreign: *const pg_sys::Oid,
        own_to_own: *const pg_sys::Oid,
        foreign_keys: c_int,
        on_update: c_char,
        on_delete: c_char,
        set_columns: *const i16,
        set_column_count: c_int,
        match_type: c_char,
        exclusion: *const pg_sys::Oid,
        expression: *mut pg_sys::Node,
        text: *const c_char,
        is_local: bool,
        inherited: i16,
        no_inherit: bool,
        period: bool,
        internal: bool,
    ) -> pg_sys::Oid;
    /// The locale of a collation, which is kept for the session (utils/pg_locale.h).
    fn pg_newlocale_from_collation(collation: pg_sys::Oid) -> *const std::ffi::c_void;
}

/// Whether a collation compares bytes.
///
/// # Safety
/// Must be called inside a transaction.
pub(crate) unsafe fn collation_is_c(collation: pg_sys::Oid) -> bool {
    // SAFETY: a catalog lookup within a transaction. The locale is cached for the session.
    unsafe {
        let locale = pg_newlocale_from_collation(collation);
        !locale.is_null() && *locale.byte_add(headers::COLLATE_IS_C_OFFSET).cast::<bool>()
    }
}

/// A row without system columns, in the current memory context.
///
/// # Safety
/// There must be as many values and nulls as the descriptor has columns.
pub unsafe fn form_minimal_tuple(
    desc: pg_sys::TupleDesc,
    values: *mut pg_sys::Datum,
    nulls: *mut bool,
) -> pg_sys::MinimalTuple {
    // SAFETY: `values` and `nulls` have an element for each column of `desc`.
    unsafe { pg_sys::heap_form_minimal_tuple(desc, values, nulls, 0) }
}

/// Makes the constraint of a partition that belongs to a foreign key of the partitioned table; `columns` are the partition's.
///
/// # Safety
/// Must be called in a transaction that holds locks on both tables.
pub unsafe fn create_foreign_key(key: &ForeignKey, partition: pg_sys::Oid, columns: &[i16]) -> pg_sys::Oid {
    let count = columns.len() as c_int;
    let [update, delete, match_type] = key.letters;
    // SAFETY: both tables are locked. `columns` and the key's column and operator arrays have `count` elements, and the null arguments are optional.
    unsafe {
        CreateConstraintEntry(
            key.name.as_ptr(),
            pg_sys::get_rel_namespace(partition),
            // CONSTRAINT_FOREIGN
            b'f' as c_char,
            key.deferrable,
            key.deferred,
            key.enforced,
            key.validated,
            key.oid,
            partition,
            columns.as_ptr(),
            count,
            count,
            pg_sys::InvalidOid,
            key.index,
            key.target,
            key.target_columns.as_ptr(),
            key.operators[0].as_ptr(),
            key.operators[1].as_ptr(),
            key.operators[2].as_ptr(),
            count,
            update,
            delete,
            key.set_columns.as_ptr(),
            key.set_columns.len() as c_int,
            match_type,
            std::ptr::null(),
            std::ptr::null_mut(),
            std::ptr::null(),
            false,
            1,
            false,
            key.period,
            false,
        )
    }
}

/// Copies the counts of all, all-visible and all-frozen pages.
pub fn copy_page_counts(from: &pg_sys::FormData_pg_class, to: &mut pg_sys::FormData_pg_class) {
    to.relpages = from.relpages;
    to.relallvisible = from.relallvisible;
    to.relallfrozen = from.relallfrozen;
}

/// Forgets how many pages a relation had.
pub fn forget_pages(form: &mut pg_sys::FormData_pg_class) {
    form.relpages = 0;
    form.relallvisible = 0;
    form.relallfrozen = 0;
}

/// Runs a query to its end.
///
/// # Safety
/// `query` must have started, and not have run.
pub unsafe fn run_executor(query: *mut pg_sys::QueryDesc) {
    // SAFETY: ExecutorStart has initialized `query`, and this is its only run.
    unsafe { pg_sys::ExecutorRun(query, pg_sys::ScanDirection::ForwardScanDirection, 0) }
}

/// Runs a portal to its end; nobody gets its rows.
///
/// # Safety
/// `portal` must be valid and started.
pub(crate) unsafe fn run_portal(portal: pg_sys::Portal) {
    let all = core::ffi::c_long::MAX;
    // SAFETY: `portal` has been started. The DestNone receiver is static, and the completion tag is optional.
    unsafe {
        let nowhere = pg_sys::CreateDestReceiver(pg_sys::CommandDest::DestNone);
        pg_sys::PortalRun(portal, all, true, nowhere, nowhere, std::ptr::null_mut());
    }
}

/// Lets VACUUM be cancelled, and sleep as its cost settings say.
///
/// # Safety
/// No lightweight lock may be held.
pub(crate) unsafe fn vacuum_delay_point() {
    // SAFETY: no LWLock is held, so the process may sleep or raise an error.
    unsafe { pg_sys::vacuum_delay_point(false) }
}

/// Rewrites a table, as VACUUM FULL does. It must not be open.
pub fn rewrite(table: pg_sys::Oid) {
    // SAFETY: callers have a transaction and an active snapshot. `ClusterParams` consists of one 32-bit word of flags.
    unsafe { cluster_rel(pg_sys::table_open(table, pg_sys::AccessExclusiveLock as i32), pg_sys::InvalidOid, &0) }
}

/// Counts a search of an index for EXPLAIN.
pub fn count_search(scan: &mut pg_sys::IndexScanDescData) {
    // SAFETY: `instrument` is null, or points into the plan node that owns the scan.
    if let Some(counts) = unsafe { scan.instrument.as_mut() } {
        counts.nsearches += 1;
    }
}

/// Acquires a lock for the transaction, and returns this backend's entry for it.
pub(crate) fn acquire_local_lock(tag: &pg_sys::LOCKTAG, mode: pg_sys::LOCKMODE) -> *mut pg_sys::LOCALLOCK {
    let mut entry = std::ptr::null_mut();
    // SAFETY: PostgreSQL checks the tag and the mode, and writes to a local.
    unsafe { pg_sys::LockAcquireExtended(tag, mode, false, false, true, &mut entry, false) };
    entry
}
