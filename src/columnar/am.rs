//! Table access method callbacks. Each delegates to the module that implements it.
//!
//! Raw pointers become handles here, on the strength of the contract in access/tableam.h: relations are open and locked, and arguments stay
//! valid during the call. Scans and fetches are those that this access method began. A slot has the table's row type. One that receives
//! a row was created with `slot_callbacks`, and is read only until the next call on its scan.

use super::change_log;
use super::dml::{self, Change};
use super::index_build::{self, Extent};
use super::read::scan::{self, TableScan};
use super::read::{by_number, fetch::ColumnarFetch, last_found, lookup};
use super::row_lock::{self, LockRequest};
use super::store::{Store, slot, tid};
use super::write::{insert, write_buffer};
use super::{btree, bulk, foreign_writes, storage, vacuum};
use crate::columnar::store::slot::{ColumnarSlot, TableSlot};
use crate::pg::access::files;
use crate::pg::access::heap::{self, LockTupleMode, LockWaitPolicy, TM_FailureData, TM_Result};
use crate::pg::access::index_cleanup::{DeletionRequest, VacuumOptions};
use crate::pg::access::index_entries::{BuildCallback, IndexTarget, Validation};
use crate::pg::access::sample::Sampler;
use crate::pg::access::table_stats::ColumnWidths;
use crate::pg::access::tid::Tid;
use crate::pg::compat::table_am::{self, Versioned};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{Oid, Relation, TableScanDesc, TupleTableSlot};
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{Rel, compat, pg_sys};
use pgrx::pg_guard;
use std::sync::OnceLock;

/// Flags of `tuple_lock` (access/tableam.h).
const LOCK_UPDATE_IN_PROGRESS: u8 = 1;
const FIND_LAST_VERSION: u8 = 2;

static ROUTINE: OnceLock<pg_sys::TableAmRoutine> = OnceLock::new();

/// The callbacks, which PostgreSQL requests when it opens a columnar table.
pub fn routine() -> *const pg_sys::TableAmRoutine {
    ROUTINE.get_or_init(build_routine)
}

/// False as long as this process has opened no columnar table.
pub fn is_in_use() -> bool {
    ROUTINE.get().is_some()
}

/// True if a relation is a columnar table.
pub fn is_columnar(relation: Rel) -> bool {
    // SAFETY: the relation of a `Rel` is open.
    unsafe { is_columnar_raw(relation.raw()) }
}

/// The same for the argument of a callback. Raises nothing.
///
/// # Safety
/// `relation` must be null or open.
pub unsafe fn is_columnar_raw(relation: Relation) -> bool {
    // SAFETY: the relation is read only if it is not null, and then it is open.
    unsafe { !relation.is_null() && is_in_use() && (*relation).rd_tableam == routine() }
}

fn build_routine() -> pg_sys::TableAmRoutine {
    let mut routine = pg_sys::TableAmRoutine {
        type_: pg_sys::NodeTag::T_TableAmRoutine,
        slot_callbacks: Some(slot_callbacks),
        scan_begin: Some(scan_begin),
        scan_end: Some(scan_end),
        scan_rescan: Some(scan_rescan),
        scan_getnextslot: Some(scan_getnextslot),
        scan_set_tidrange: Some(scan_set_tidrange),
        scan_getnextslot_tidrange: Some(scan_getnextslot_tidrange),
        parallelscan_estimate: Some(parallelscan_estimate),
        parallelscan_initialize: Some(parallelscan_initialize),
        parallelscan_reinitialize: Some(parallelscan_reinitialize),
        index_fetch_begin: Some(index_fetch_begin),
        index_fetch_reset: Some(index_fetch_reset),
        index_fetch_end: Some(index_fetch_end),
        index_fetch_tuple: Some(index_fetch_tuple),
        tuple_fetch_row_version: Some(tuple_fetch_row_version),
        tuple_tid_valid: Some(tuple_tid_valid),
        tuple_get_latest_tid: Some(tuple_get_latest_tid),
        tuple_satisfies_snapshot: Some(tuple_satisfies_snapshot),
        index_delete_tuples: Some(index_delete_tuples),
        tuple_insert: Some(tuple_insert),
        tuple_insert_speculative: Some(tuple_insert_speculative),
        tuple_complete_speculative: Some(tuple_complete_speculative),
        multi_insert: Some(multi_insert),
        tuple_delete: Some(tuple_delete),
        tuple_lock: Some(tuple_lock),
        finish_bulk_insert: Some(finish_bulk_insert),
        relation_nontransactional_truncate: Some(relation_nontransactional_truncate),
        relation_copy_data: Some(relation_copy_data),
        relation_copy_for_cluster: Some(relation_copy_for_cluster),
        relation_vacuum: Some(relation_vacuum),
        scan_analyze_next_tuple: Some(scan_analyze_next_tuple),
        index_build_range_scan: Some(index_build_range_scan),
        index_validate_scan: Some(index_validate_scan),
        relation_size: Some(relation_size),
        relation_needs_toast_table: Some(relation_needs_toast_table),
        relation_toast_am: Some(relation_toast_am),
        relation_estimate_size: Some(relation_estimate_size),
        scan_sample_next_block: Some(scan_sample_next_block),
        scan_sample_next_tuple: Some(scan_sample_next_tuple),
        // SAFETY: the heap's routine is a constant. Columnar tables have no out-of-line values, so this is never called.
        relation_fetch_toast_slice: unsafe { (*pg_sys::GetHeapamTableAmRoutine()).relation_fetch_toast_slice },
        ..Default::default()
    };
    table_am::install::<Callbacks>(&mut routine);
    routine
}

/// # Safety
/// `relation` must be open.
unsafe fn rel(relation: Relation) -> Rel<'static> {
    if !crate::pg::server::shmem::is_preloaded() {
        OrochiError::NotPreloaded.raise();
    }
    // SAFETY: the callback's caller keeps the relation open for as long as the handle is used.
    unsafe { Rel::new(relation) }
}

#[pg_guard]
unsafe extern "C-unwind" fn slot_callbacks(_relation: Relation) -> *const pg_sys::TupleTableSlotOps {
    slot::request_ops()
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_begin(
    relation: Relation,
    snapshot: pg_sys::Snapshot,
    keys: i32,
    _key: *mut pg_sys::ScanKeyData,
    parallel: pg_sys::ParallelTableScanDesc,
    flags: u32,
) -> TableScanDesc {
    if keys > 0 {
        OrochiError::Internal("scan keys are not supported on columnar tables".into()).raise();
    }
    // SAFETY: the caller keeps its lock, the snapshot and the initialized parallel state until it ends the scan.
    unsafe { TableScan::begin(rel(relation), Snap::nullable(snapshot), parallel, flags) }
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_end(desc: TableScanDesc) {
    // SAFETY: `desc` is an open scan from `scan_begin`, which the caller does not use again.
    unsafe { TableScan::end(desc) }
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_rescan(
    desc: TableScanDesc,
    _key: *mut pg_sys::ScanKeyData,
    _set_params: bool,
    _allow_strategy: bool,
    _allow_sync: bool,
    _allow_pagemode: bool,
) {
    // SAFETY: `desc` is an open scan from `scan_begin`.
    unsafe { TableScan::from_raw(desc) }.rescan()
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_getnextslot(
    desc: TableScanDesc,
    direction: pg_sys::ScanDirection::Type,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: `desc` is an open scan from `scan_begin`, and `slot` is a slot of its table.
    unsafe { TableScan::from_raw(desc).next(direction >= 0, ColumnarSlot::of(slot)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_set_tidrange(
    desc: TableScanDesc,
    low: pg_sys::ItemPointer,
    high: pg_sys::ItemPointer,
) {
    // SAFETY: `desc` is an open scan from `scan_begin`, and both bounds are always given.
    unsafe { TableScan::from_raw(desc).set_range((*low).into(), (*high).into()) }
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_getnextslot_tidrange(
    desc: TableScanDesc,
    direction: pg_sys::ScanDirection::Type,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: `desc` is an open scan from `scan_begin`, and `slot` is a slot of its table.
    let (scan, slot) = unsafe { (TableScan::from_raw(desc), ColumnarSlot::of(slot)) };
    let found = scan.next_in_range(direction >= 0, slot);
    if !found {
        slot.slot().clear();
    }
    found
}

#[pg_guard]
unsafe extern "C-unwind" fn parallelscan_estimate(_relation: Relation) -> pg_sys::Size {
    scan::SHARED_SIZE
}

#[pg_guard]
unsafe extern "C-unwind" fn parallelscan_initialize(
    relation: Relation,
    shared: pg_sys::ParallelTableScanDesc,
) -> pg_sys::Size {
    // SAFETY: `relation` is open, and `shared` has the size that `parallelscan_estimate` returned.
    unsafe { scan::initialize_shared(rel(relation), shared) };
    scan::SHARED_SIZE
}

#[pg_guard]
unsafe extern "C-unwind" fn parallelscan_reinitialize(_relation: Relation, shared: pg_sys::ParallelTableScanDesc) {
    // SAFETY: `parallelscan_initialize` has initialized `shared`.
    unsafe { scan::reinitialize_shared(shared) }
}

#[pg_guard]
unsafe extern "C-unwind" fn index_fetch_begin(relation: Relation) -> *mut pg_sys::IndexFetchTableData {
    // SAFETY: `relation` stays open until the fetch ends.
    let table = unsafe { rel(relation) };
    btree::completion::before_scan(table);
    ColumnarFetch::begin(table).cast()
}

#[pg_guard]
unsafe extern "C-unwind" fn index_fetch_reset(data: *mut pg_sys::IndexFetchTableData) {
    // SAFETY: `data` is an open fetch from `index_fetch_begin`.
    unsafe { ColumnarFetch::from_raw(data) }.reset()
}

#[pg_guard]
unsafe extern "C-unwind" fn index_fetch_end(data: *mut pg_sys::IndexFetchTableData) {
    // SAFETY: `data` is an open fetch from `index_fetch_begin`, which the caller does not use again.
    unsafe { ColumnarFetch::end(data) }
}

#[pg_guard]
unsafe extern "C-unwind" fn index_fetch_tuple(
    data: *mut pg_sys::IndexFetchTableData,
    item: pg_sys::ItemPointer,
    snapshot: pg_sys::Snapshot,
    slot: *mut TupleTableSlot,
    call_again: *mut bool,
    all_dead: *mut bool,
) -> bool {
    // SAFETY: `data` is an open fetch from `index_fetch_begin`, and `slot` is a slot of its table. Only `all_dead` may be null.
    let (fetch, item, snapshot, slot, call_again, all_dead) = unsafe {
        (
            ColumnarFetch::from_raw(data),
            Tid::from(*item),
            Snap::new(snapshot),
            ColumnarSlot::of(slot),
            &mut *call_again,
            all_dead.as_mut(),
        )
    };
    *call_again = false;
    let is_replaced =
        snapshot.kind() == Kind::Dirty && tid::from_tid(item).is_some_and(|row| bulk::has_ended(fetch.table(), row));
    let found = !is_replaced && fetch.fetch(item, snapshot, slot);
    fetch.progress.has_found = found;
    if let Some(all_dead) = all_dead {
        *all_dead = !found && !is_replaced && fetch.is_dead_to_all(item);
    }
    found
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_fetch_row_version(
    relation: Relation,
    item: pg_sys::ItemPointer,
    snapshot: pg_sys::Snapshot,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: `relation` is open, `slot` is one of its slots, and the TID and the snapshot are required.
    let (table, item, snapshot, slot) =
        unsafe { (rel(relation), Tid::from(*item), Snap::new(snapshot), ColumnarSlot::of(slot)) };
    let Some(row) = tid::from_tid(item) else { return false };
    if snapshot.kind() == Kind::Any && bulk::fetch(table, row, slot) {
        return true;
    }
    heap::note_serializable_row_read(table, item, snapshot);
    let fetch = |store: &Store| by_number::fetch(store, row, snapshot, slot);
    last_found::store(table).map_or_else(|| Store::open(table).is_some_and(|it| fetch(&it)), |it| fetch(&it))
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_tid_valid(desc: TableScanDesc, item: pg_sys::ItemPointer) -> bool {
    // SAFETY: `desc` is an open scan from `scan_begin`, and `item` points to the TID to test.
    unsafe { TableScan::from_raw(desc).tid_valid((*item).into()) }
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_get_latest_tid(desc: TableScanDesc, item: pg_sys::ItemPointer) {
    // SAFETY: a TID scan has an open relation and a snapshot, and `item` is both input and output.
    unsafe {
        if let Some(row) = tid::from_tid((*item).into()) {
            let snapshot = Snap::new((*desc).rs_snapshot);
            *item = tid::to_tid(row_lock::latest_version(rel((*desc).rs_rd), row, snapshot)).raw();
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_satisfies_snapshot(
    relation: Relation,
    slot: *mut TupleTableSlot,
    snapshot: pg_sys::Snapshot,
) -> bool {
    // SAFETY: `relation` is open, `slot` holds one of its rows, and the snapshot is required.
    let (table, slot, snapshot) = unsafe { (rel(relation), TableSlot::of(slot), Snap::new(snapshot)) };
    let Some(row) = slot.row() else { return false };
    Store::open(table).is_some_and(|store| lookup::sees(&store, row, snapshot))
}

#[pg_guard]
unsafe extern "C-unwind" fn index_delete_tuples(
    relation: Relation,
    request: *mut pg_sys::TM_IndexDeleteOp,
) -> pg_sys::TransactionId {
    // SAFETY: `relation` is open, and the index has filled both arrays of the request.
    unsafe { vacuum::index_delete_tuples(rel(relation), DeletionRequest::new(&mut *request)) }.raw()
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_insert(
    relation: Relation,
    slot: *mut TupleTableSlot,
    cid: pg_sys::CommandId,
    _options: i32,
    _bulk: *mut pg_sys::BulkInsertStateData,
) {
    // SAFETY: `relation` is open, and `slot` holds the row to insert.
    let (table, slot) = unsafe { (rel(relation), TableSlot::of(slot)) };
    btree::unique::prepare(table, &[slot]);
    insert::insert(table, &[slot], Cid(cid));
    change_log::inserted(table, &[slot]);
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_insert_speculative(
    relation: Relation,
    slot: *mut TupleTableSlot,
    cid: pg_sys::CommandId,
    _options: i32,
    _bulk: *mut pg_sys::BulkInsertStateData,
    token: u32,
) {
    // SAFETY: `relation` is open, and `slot` holds the row to insert.
    let (table, slot) = unsafe { (rel(relation), TableSlot::of(slot)) };
    btree::unique::prepare(table, &[slot]);
    insert::insert_speculative(table, slot, Cid(cid), token);
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_complete_speculative(
    relation: Relation,
    slot: *mut TupleTableSlot,
    _token: u32,
    succeeded: bool,
) {
    // SAFETY: `relation` is open, and `slot` still holds the inserted row.
    let (table, slot) = unsafe { (rel(relation), TableSlot::of(slot)) };
    if let Some(row) = slot.row() {
        insert::complete_speculative(table, row, succeeded);
    }
    if succeeded {
        change_log::inserted(table, &[slot]);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn multi_insert(
    relation: Relation,
    slots: *mut *mut TupleTableSlot,
    count: i32,
    cid: pg_sys::CommandId,
    _options: i32,
    _bulk: *mut pg_sys::BulkInsertStateData,
) {
    // SAFETY: `relation` is open, and the first `count` slots hold its rows. A `TableSlot` has the layout of a pointer.
    let (table, slots) =
        unsafe { (rel(relation), std::slice::from_raw_parts(slots.cast::<TableSlot>(), count as usize)) };
    btree::unique::prepare(table, slots);
    insert::insert(table, slots, Cid(cid));
    change_log::inserted(table, slots);
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_delete(
    relation: Relation,
    item: pg_sys::ItemPointer,
    cid: pg_sys::CommandId,
    _snapshot: pg_sys::Snapshot,
    crosscheck: pg_sys::Snapshot,
    wait: bool,
    failure: *mut TM_FailureData,
    changing_partition: bool,
) -> TM_Result::Type {
    // SAFETY: `relation` is open, `item` names the row, and `failure` is an output. Only `crosscheck` may be null.
    let (table, item, crosscheck, failure) =
        unsafe { (rel(relation), Tid::from(*item), Snap::nullable(crosscheck), &mut *failure) };
    let Some(row) = tid::from_tid(item) else { return TM_Result::TM_Invisible };
    let changing_partition = changing_partition || dml::MovingRows::include(Cid(cid));
    let (result, details) = dml::delete(table, row, Change { cid: Cid(cid), crosscheck, wait }, changing_partition);
    *failure = details;
    result
}

#[pg_guard]
unsafe extern "C-unwind" fn tuple_lock(
    relation: Relation,
    item: pg_sys::ItemPointer,
    _snapshot: pg_sys::Snapshot,
    slot: *mut TupleTableSlot,
    cid: pg_sys::CommandId,
    mode: LockTupleMode::Type,
    policy: LockWaitPolicy::Type,
    flags: u8,
    failure: *mut TM_FailureData,
) -> TM_Result::Type {
    // SAFETY: `relation` is open, `slot` is one of its slots, and `item` names the row.
    let (table, row, slot) = unsafe { (rel(relation), tid::from_tid((*item).into()), ColumnarSlot::of(slot)) };
    let Some(row) = row else { return TM_Result::TM_Invisible };
    let request = LockRequest {
        cid: Cid(cid),
        mode,
        policy,
        lock_updates: flags & LOCK_UPDATE_IN_PROGRESS != 0,
        find_last: flags & FIND_LAST_VERSION != 0,
    };
    let (result, details, locked) = row_lock::lock(table, row, request);
    // SAFETY: both are outputs. `item` may point into the slot, so it is not borrowed.
    unsafe { (*item, *failure) = (tid::to_tid(locked).raw(), details) };
    // INSERT ... ON CONFLICT reads the xmin of an invisible row.
    if matches!(result, TM_Result::TM_Ok | TM_Result::TM_Invisible) {
        let store = Store::open_for_write(table);
        if by_number::fetch(&store, locked, Snap::any(), slot) {
            foreign_writes::expose_locked_row(table, slot);
        } else if result == TM_Result::TM_Ok {
            lookup::vanished(&store, locked).raise();
        }
    }
    result
}

#[pg_guard]
unsafe extern "C-unwind" fn finish_bulk_insert(relation: Relation, options: i32) {
    // COPY into an existing table passes no options, and may call this repeatedly for a partition; the utility hook
    // flushes its stripes. Other callers are about to use the table's file.
    if options != 0 {
        // SAFETY: the loading command still has `relation` open.
        write_buffer::flush_table(unsafe { rel(relation) });
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_nontransactional_truncate(relation: Relation) {
    // SAFETY: TRUNCATE has `relation` open.
    storage::truncate(unsafe { Rel::new(relation) })
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_copy_data(relation: Relation, locator: *const compat::Locator) {
    // SAFETY: SET TABLESPACE has `relation` open and locked exclusively, and stores `locator` in its catalog row.
    unsafe {
        let table = rel(relation);
        write_buffer::flush_table(table);
        files::relocate(table, &*locator);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_copy_for_cluster(
    old: Relation,
    new: Relation,
    index: Relation,
    _use_sort: bool,
    _oldest_xmin: pg_sys::TransactionId,
    _xid_cutoff: *mut pg_sys::TransactionId,
    _multi_cutoff: *mut pg_sys::MultiXactId,
    tuples: *mut f64,
    vacuumed: *mut f64,
    recently_dead: *mut f64,
) {
    // SAFETY: `new` was created with the row type of `old`, `index` is null or an open index of `old`, and the counts are outputs.
    unsafe {
        *tuples = storage::rewrite(rel(old), rel(new), (!index.is_null()).then(|| Rel::new(index)));
        *vacuumed = 0.0;
        *recently_dead = 0.0;
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_vacuum(
    relation: Relation,
    params: *mut pg_sys::VacuumParams,
    strategy: pg_sys::BufferAccessStrategy,
) {
    // SAFETY: `relation` is open, and the parameters and the strategy last for the whole VACUUM.
    unsafe { vacuum::vacuum(rel(relation), &VacuumOptions::new(&*params, strategy)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_analyze_next_tuple(
    desc: TableScanDesc,
    _oldest_xmin: pg_sys::TransactionId,
    live: *mut f64,
    dead: *mut f64,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: `desc` is an open scan from `scan_begin`, and `slot` is a slot of its table. ANALYZE owns both counters, and at most copies the slot before its next call.
    unsafe { TableScan::from_raw(desc).next_to_analyze(ColumnarSlot::of(slot), &mut *live, &mut *dead) }
}

#[pg_guard]
unsafe extern "C-unwind" fn index_build_range_scan(
    relation: Relation,
    index: Relation,
    info: *mut pg_sys::IndexInfo,
    _allow_sync: bool,
    _any_visible: bool,
    _progress: bool,
    start: pg_sys::BlockNumber,
    count: pg_sys::BlockNumber,
    callback: pg_sys::IndexBuildCallback,
    state: *mut std::ffi::c_void,
    desc: TableScanDesc,
) -> f64 {
    // SAFETY: `info`, `callback` and `state` belong to the build of `index`. `desc` is null, or a scan with a snapshot that the callee must end.
    unsafe {
        let (target, callback) = (IndexTarget::new(rel(relation), index, info), BuildCallback::new(callback, state));
        if start != 0 || count != pg_sys::InvalidBlockNumber {
            return index_build::build(target, callback, Extent::Blocks(start, count));
        }
        if desc.is_null() {
            return index_build::build(target, callback, Extent::Whole);
        }
        let extent = Extent::Scanned(TableScan::from_raw(desc).shared(), Snap::new((*desc).rs_snapshot));
        let alive = index_build::build(target, callback, extent);
        TableScan::end(desc);
        alive
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn index_validate_scan(
    relation: Relation,
    index: Relation,
    info: *mut pg_sys::IndexInfo,
    snapshot: pg_sys::Snapshot,
    state: *mut pg_sys::ValidateIndexState,
) {
    // SAFETY: `info` describes `index`, the snapshot is registered, and `validate_index` has sorted the TIDs in `state`.
    unsafe {
        index_build::validate(
            IndexTarget::new(rel(relation), index, info),
            Snap::new(snapshot),
            Validation::new(&mut *state),
        )
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_size(relation: Relation, fork: pg_sys::ForkNumber::Type) -> u64 {
    // SAFETY: the caller has `relation` open.
    storage::relation_size(unsafe { Rel::new(relation) }, fork)
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_needs_toast_table(_relation: Relation) -> bool {
    true
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_toast_am(_relation: Relation) -> Oid {
    pg_sys::HEAP_TABLE_AM_OID
}

#[pg_guard]
unsafe extern "C-unwind" fn relation_estimate_size(
    relation: Relation,
    attr_widths: *mut i32,
    pages: *mut pg_sys::BlockNumber,
    tuples: *mut f64,
    all_visible: *mut f64,
) {
    // SAFETY: `relation` is open, `attr_widths` is null or the planner's cache for it, and the others are outputs.
    unsafe {
        (*pages, *tuples) = storage::planner_size(rel(relation), ColumnWidths::new(attr_widths));
        *all_visible = 0.0;
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_sample_next_block(desc: TableScanDesc, sample: *mut pg_sys::SampleScanState) -> bool {
    // SAFETY: `sample` is the running node that began the scan `desc`.
    let (scan, sampler) = unsafe { (TableScan::from_raw(desc), Sampler::new(sample)) };
    scan.load_sampled_block(sampler)
}

#[pg_guard]
unsafe extern "C-unwind" fn scan_sample_next_tuple(
    desc: TableScanDesc,
    sample: *mut pg_sys::SampleScanState,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: `sample` is the running node that began the scan `desc`, and `slot` is its scan slot.
    let (scan, sampler, slot) = unsafe { (TableScan::from_raw(desc), Sampler::new(sample), ColumnarSlot::of(slot)) };
    let Some(block) = scan.loaded_block() else { return false };
    let highest = scan.max_offset();
    while let Some(offset) = sampler.next_tuple(block, highest) {
        if scan.at_offset(offset, slot) {
            return true;
        }
    }
    slot.slot().clear();
    false
}

/// The callbacks whose signatures differ between majors, in one form.
struct Callbacks;

impl Versioned for Callbacks {
    unsafe fn update(
        relation: Relation,
        item: pg_sys::ItemPointer,
        new: *mut TupleTableSlot,
        cid: pg_sys::CommandId,
        crosscheck: pg_sys::Snapshot,
        wait: bool,
        failure: *mut TM_FailureData,
        mode: *mut LockTupleMode::Type,
    ) -> TM_Result::Type {
        // SAFETY: `relation` is open, `item` names the old row, and `new` holds its replacement. Only `crosscheck` may be null.
        let (table, item, new, crosscheck) =
            unsafe { (rel(relation), Tid::from(*item), TableSlot::of(new), Snap::nullable(crosscheck)) };
        let Some(row) = tid::from_tid(item) else { return TM_Result::TM_Invisible };
        let done = dml::update(table, row, new, Change { cid: Cid(cid), crosscheck, wait });
        if done.result == TM_Result::TM_Ok {
            btree::unique::prepare(table, &[new]);
        }
        // SAFETY: both are required outputs.
        unsafe { (*failure, *mode) = (done.failure, done.lock_mode) };
        done.result
    }

    unsafe fn set_new_file(
        relation: Relation,
        locator: *const compat::Locator,
        persistence: std::ffi::c_char,
        freeze: *mut pg_sys::TransactionId,
        minmulti: *mut pg_sys::MultiXactId,
    ) {
        // SAFETY: `relation` is open, `locator` names its new file, and both limits are outputs.
        unsafe {
            *freeze = pg_sys::RecentXmin;
            *minmulti = pg_sys::GetOldestMultiXactId();
            // Raises an error unless the library is preloaded.
            rel(relation);
            files::create(&*locator, persistence);
        }
    }

    unsafe fn load_block(
        desc: TableScanDesc,
        block: pg_sys::BlockNumber,
        only: Option<&[pg_sys::OffsetNumber]>,
    ) -> bool {
        // SAFETY: `desc` is an open scan from `scan_begin`.
        unsafe { TableScan::from_raw(desc) }.load_block(block, only)
    }

    unsafe fn next_in_block(desc: TableScanDesc, slot: *mut TupleTableSlot) -> bool {
        // SAFETY: `desc` is an open scan from `scan_begin`, and `slot` is a slot of its table.
        unsafe { TableScan::from_raw(desc).next_in_block(ColumnarSlot::of(slot)) }
    }
}
