//! PostgreSQL 15 and 16.

use crate::pg::{Rel, pg_sys};

/// Slots have no such operation before 17.
pub fn set_current_xact_test(
    _ops: &mut pg_sys::TupleTableSlotOps,
    _test: unsafe extern "C-unwind" fn(*mut pg_sys::TupleTableSlot) -> bool,
) {
}

/// Rebuilds all indexes of a table.
///
/// # Safety
/// The table must be locked exclusively, and not open in this session.
pub unsafe fn reindex_table(table: pg_sys::Oid) {
    // SAFETY: the table is locked exclusively and not in use, and the parameters outlive the call.
    unsafe { pg_sys::reindex_relation(table, 0, &mut pg_sys::ReindexParams::default()) };
}

/// Rebuilds an index.
///
/// # Safety
/// The index must be one that is ready, its table locked in share mode and it exclusively, and it must not be open in this session.
pub unsafe fn reindex(index: pg_sys::Oid, persistence: std::ffi::c_char) {
    // SAFETY: the index and its table are locked, the index is not in use, and the parameters outlive the call.
    unsafe { pg_sys::reindex_index(index, true, persistence, &mut pg_sys::ReindexParams::default()) }
}

/// ANALYZE prefetches blocks of the main fork, which a columnar table does not have; beyond the first gigabyte of virtual
/// blocks that is an error. In an autovacuum worker nobody but ANALYZE and VACUUM loses by prefetching nothing.
pub fn avoid_prefetch_in_autovacuum() {
    // SAFETY: only the main thread uses the setting, and 0 is within its range.
    unsafe {
        if is_autovacuum_worker() {
            pg_sys::maintenance_io_concurrency = 0;
        }
    }
}

/// # Safety
/// None beyond running in a backend.
unsafe fn is_autovacuum_worker() -> bool {
    // SAFETY: set once when the process starts.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_AUTOVAC_WORKER }
}

static SAVED_CONCURRENCY: std::sync::atomic::AtomicI32 = std::sync::atomic::AtomicI32::new(-1);

/// Stops prefetching until [`restore_prefetch`], for the reason that [`avoid_prefetch_in_autovacuum`] gives.
pub fn stop_prefetch() {
    // SAFETY: only the main thread uses the setting, and 0 is within its range.
    unsafe {
        let previous = pg_sys::maintenance_io_concurrency;
        if SAVED_CONCURRENCY.load(std::sync::atomic::Ordering::Relaxed) < 0 {
            SAVED_CONCURRENCY.store(previous, std::sync::atomic::Ordering::Relaxed);
        }
        pg_sys::maintenance_io_concurrency = 0;
    }
}

/// Undoes [`stop_prefetch`]: after the command, or when its transaction aborts.
pub fn restore_prefetch() {
    let saved = SAVED_CONCURRENCY.swap(-1, std::sync::atomic::Ordering::Relaxed);
    if saved >= 0 {
        // SAFETY: only the main thread uses the setting, and `saved` is its earlier value.
        unsafe { pg_sys::maintenance_io_concurrency = saved };
    }
}

/// Before 17 nothing combines reads. Blocks that follow each other the system reads ahead by itself, and to be asked for each of them costs it
/// more than it gains.
pub const HAS_READ_STREAMS: bool = false;

/// Leaves it to the system what is read ahead: see [`HAS_READ_STREAMS`].
pub fn read_blocks(_relation: Rel, _blocks: &[pg_sys::BlockNumber]) {}

/// Whether what a snapshot sees may be removed before the snapshot is gone (`old_snapshot_threshold`).
pub fn snapshots_expire() -> bool {
    // SAFETY: a setting that is fixed while the server runs.
    unsafe { pg_sys::old_snapshot_threshold >= 0 }
}

/// A partition's MERGE actions: MATCHED, NOT MATCHED BY SOURCE, and NOT MATCHED BY TARGET.
///
/// # Safety
/// `partition` must belong to a MERGE that has begun.
pub unsafe fn merge_actions(partition: *const pg_sys::ResultRelInfo) -> [*mut pg_sys::List; 3] {
    // SAFETY: `partition` belongs to a running MERGE, which has initialized its action lists.
    unsafe { [(*partition).ri_matchedMergeAction, std::ptr::null_mut(), (*partition).ri_notMatchedMergeAction] }
}
