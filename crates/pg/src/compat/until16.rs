//! PostgreSQL 15 and 16.

use crate::{Rel, pg_sys, server};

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

// PRIVATE: [wal] Sets `maintenance_io_concurrency` to 0 while ANALYZE reads a table with over 1 GB of virtual blocks. A
// tablespace's own value overrides it.
// Check: `acquire_sample_rows` asks for the size first, within the settings of `do_analyze_rel`.
/// ANALYZE prefetches blocks of the main fork, which is an error for virtual blocks beyond the file's first segment.
///
/// It asks for the table's size inside a restricted operation, whose settings PostgreSQL restores after that table.
pub fn avoid_analyze_prefetch(virtual_blocks: pg_sys::BlockNumber) {
    if virtual_blocks > pg_sys::RELSEG_SIZE && server::in_restricted_operation() {
        server::session_settings::set_scoped(c"maintenance_io_concurrency", Some(c"0"), false);
    }
}

/// Before 17 nothing combines reads. Blocks that follow each other the system reads ahead by itself, and to be asked for each of them costs it
/// more than it gains.
pub(crate) const HAS_READ_STREAMS: bool = false;

/// Leaves it to the system what is read ahead: see [`HAS_READ_STREAMS`].
pub(crate) fn read_blocks(_relation: Rel, _blocks: &[pg_sys::BlockNumber]) {}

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
