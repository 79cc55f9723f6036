//! Parallel ColumnarScan: work distribution and shared instrumentation.

use super::node;
use super::zone_filter::Counts;
use crate::columnar::read::scan;
use crate::execution::shared_state::Piece;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::parallel::worker_exit::Workers;
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::ffi::c_void;

/// What comes first in shared memory.
#[derive(Default)]
struct SharedHeader {
    counts: Counts,
    /// What the leader knows of tombstones on stripes.
    tombstones: Piece,
}

/// The access method's part comes after it, aligned as PostgreSQL's allocators align.
const SCAN_OFFSET: usize = size_of::<SharedHeader>().next_multiple_of(8);

#[pg_guard]
pub unsafe extern "C-unwind" fn estimate(node: *mut CustomScanState, _context: *mut ParallelContext) -> Size {
    // SAFETY: core's arguments.
    unsafe {
        let snapshot = (*(*node).ss.ps.state).es_snapshot;
        SCAN_OFFSET + table_parallelscan_estimate((*node).ss.ss_currentRelation, snapshot)
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn initialize(
    node: *mut CustomScanState,
    context: *mut ParallelContext,
    shared: *mut c_void,
) {
    // SAFETY: core's arguments; the memory is as large as `estimate` said.
    unsafe {
        shared.cast::<SharedHeader>().write(SharedHeader::default());
        let snapshot = (*(*node).ss.ps.state).es_snapshot;
        table_parallelscan_initialize((*node).ss.ss_currentRelation, scan_part(shared), snapshot);
        attach(node, shared);
        tell_tombstones(node, shared).or_raise();
        node::state(node).workers = Some(Workers::new(context));
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn reinitialize(
    _node: *mut CustomScanState,
    _context: *mut ParallelContext,
    shared: *mut c_void,
) {
    // SAFETY: core's arguments; initialised before. What was read so far still counts.
    unsafe { scan::reinitialize_shared(scan_part(shared)) }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn initialize_worker(node: *mut CustomScanState, _toc: *mut shm_toc, shared: *mut c_void) {
    // SAFETY: core's arguments; the leader has initialised the memory.
    unsafe {
        attach(node, shared);
        learn_tombstones(node, shared).or_raise();
    }
}

/// # Safety
/// The node must have been attached to `shared`.
unsafe fn tell_tombstones(node: *mut CustomScanState, shared: *mut c_void) -> std::result::Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    let (area, told) =
        unsafe { ((*(*node).ss.ps.state).es_query_dsa, scan::tell_tombstones((*node).ss.ss_currentScanDesc)) };
    // Without an area there are no workers.
    if area.is_null() || told.is_empty() {
        return Ok(());
    }
    // SAFETY: as above.
    unsafe { (*shared.cast::<SharedHeader>()).tombstones.put(told.into_iter(), area) }
}

/// # Safety
/// As for [`tell_marks`].
unsafe fn learn_tombstones(node: *mut CustomScanState, shared: *mut c_void) -> std::result::Result<(), OrochiError> {
    // SAFETY: the caller's promise; the leader wrote the piece before it started workers.
    unsafe {
        if let Some((block, len)) =
            (*shared.cast::<SharedHeader>()).tombstones.locate((*(*node).ss.ps.state).es_query_dsa)?
        {
            let told = block.read(0, len / size_of::<u64>()).unwrap_or_default();
            scan::learn_tombstones((*node).ss.ss_currentScanDesc, told);
        }
    }
    Ok(())
}

/// Called when no more rows are wanted, before the shared memory goes.
#[pg_guard]
pub unsafe extern "C-unwind" fn shutdown(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        // Gather destroys the context after it has shut down its children.
        if let Some(workers) = node::state(node).workers.take() {
            workers.release_finished();
        }
        let desc = (*node).ss.ss_currentScanDesc;
        if !desc.is_null() && !(*desc).rs_parallel.is_null() {
            let state = node::state(node);
            state.filter.0.borrow_mut().unshare();
            state.finished = true;
        }
    }
}

/// # Safety
/// `shared` must be the node's shared memory.
unsafe fn scan_part(shared: *mut c_void) -> ParallelTableScanDesc {
    // SAFETY: the caller's promise.
    unsafe { shared.byte_add(SCAN_OFFSET).cast() }
}

/// Begins this process's part of the scan.
///
/// # Safety
/// `shared` must be the node's shared memory, initialised.
unsafe fn attach(node: *mut CustomScanState, shared: *mut c_void) {
    // SAFETY: the caller's promise. The counts outlive their use: `shutdown` comes before the memory goes.
    unsafe {
        node::end_scan(node);
        let old = MemoryContextSwitchTo((*(*node).ss.ps.state).es_query_cxt);
        let desc = table_beginscan_parallel((*node).ss.ss_currentRelation, scan_part(shared));
        MemoryContextSwitchTo(old);
        (*node).ss.ss_currentScanDesc = desc;
        let state = node::state(node);
        state.finished = false;
        match shared.cast::<SharedHeader>().as_ref() {
            Some(common) => state.filter.0.borrow_mut().share(&common.counts),
            None => OrochiError::Internal("parallel ColumnarScan has no shared memory".into()).raise(),
        }
        scan::set_filter(desc, Box::new(state.filter.clone()));
    }
}
