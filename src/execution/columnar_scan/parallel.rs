//! Parallel ColumnarScan: work distribution and shared instrumentation.

use super::node;
use super::zone_filter::Counts;
use crate::columnar::read::scan;
use crate::columnar::read::scan::TableScan;
use crate::columnstore::scan::SharedScan;
use crate::execution::callbacks::Callbacks;
use crate::execution::shared_state::Allocation;
use crate::pg::error::OrRaise;
use crate::pg::executor::CustomNode;
use crate::pg::pg_sys::{self, CustomScanState, ParallelContext};
use pgrx::pg_guard;
use std::ffi::c_void;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The start of the node's shared memory.
#[derive(Default)]
struct SharedHeader {
    counts: Counts,
    /// The stripe tombstones that the leader has already read.
    tombstones: Allocation,
    /// Processes claim the chunks of a group whole.
    claimed_chunks: AtomicUsize,
    heap: SharedScan,
}

/// The access method's part follows, maximally aligned.
const SCAN_OFFSET: usize = size_of::<SharedHeader>().next_multiple_of(8);

#[pg_guard]
pub unsafe extern "C-unwind" fn estimate(node: *mut CustomScanState, _context: *mut ParallelContext) -> usize {
    // SAFETY: the node is initialized, so its table is open and its snapshot registered.
    SCAN_OFFSET
        + unsafe {
            pg_sys::table_parallelscan_estimate(
                (*node).ss.ss_currentRelation,
                CustomNode::of(node).executor().es_snapshot,
            )
        }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn initialize(
    node: *mut CustomScanState,
    _context: *mut ParallelContext,
    shared: *mut c_void,
) {
    // SAFETY: Gather passes an idle node of this type, and memory of the size that `estimate` returned. No worker has started.
    unsafe {
        let (state, executor, header) =
            (node::state(node), CustomNode::of(node).executor(), shared.cast::<SharedHeader>());
        header.write(SharedHeader::default());
        if state.scan.reads_heap() {
            (*header).heap = SharedScan::new(state.scan.table());
            return attach(state, shared);
        }
        pg_sys::table_parallelscan_initialize(state.scan.table().raw(), scan_part(shared), executor.es_snapshot);
        attach(state, shared);
        if state.group.is_some() {
            return;
        }
        let (area, tombstones) =
            (executor.shared_area(), TableScan::from_raw(state.scan.table_scan()).serialize_tombstones());
        // Without an area there are no workers.
        if area.is_some() && !tombstones.is_empty() {
            (*header).tombstones.put(tombstones.into_iter(), area).or_raise();
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn reinitialize(
    node: *mut CustomScanState,
    _context: *mut ParallelContext,
    shared: *mut c_void,
) {
    // SAFETY: `initialize` has set up this memory for this node, and neither it nor a worker is running.
    unsafe {
        let header = &*shared.cast::<SharedHeader>();
        if node::state(node).scan.reads_heap() {
            return header.heap.restart();
        }
        header.claimed_chunks.store(0, Ordering::Relaxed);
        scan::reinitialize_shared(scan_part(shared));
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn initialize_worker(
    node: *mut CustomScanState,
    _toc: *mut pg_sys::shm_toc,
    shared: *mut c_void,
) {
    // SAFETY: the worker passes an idle node of this type, and the leader wrote the memory before it launched workers.
    unsafe {
        let (state, area) = (node::state(node), CustomNode::of(node).executor().shared_area());
        attach(state, shared);
        if let Some((block, len)) = (*shared.cast::<SharedHeader>()).tombstones.locate(area).or_raise() {
            TableScan::from_raw(state.scan.table_scan())
                .restore_tombstones(block.read(0, len / size_of::<u64>()).unwrap_or_default());
        }
    }
}

/// Called before the shared memory is detached.
#[pg_guard]
pub unsafe extern "C-unwind" fn shutdown(node: *mut CustomScanState) {
    // SAFETY: only nodes of this type have this callback, and they are not running.
    let state = unsafe { node::state(node) };
    if state.is_parallel() {
        state.group.iter_mut().for_each(|group| group.shared = None);
        state.heap.iter().for_each(|heap| heap.borrow_mut().share(None));
        state.filter.0.borrow_mut().unshare();
        state.finished = true;
    }
}

fn scan_part(shared: *mut c_void) -> pg_sys::ParallelTableScanDesc {
    shared.wrapping_byte_add(SCAN_OFFSET).cast()
}

/// Begins this process's part of the scan.
///
/// # Safety
/// `shared` must be the node's shared memory, initialised.
unsafe fn attach(state: &mut node::State, shared: *mut c_void) {
    state.close();
    state.finished = false;
    let scan = state.scan;
    let (node, table) = (scan.node(), scan.table());
    // SAFETY: the shared scan was initialized for this table. `shutdown` stops the use of the header before the memory is detached.
    unsafe {
        let header = shared.cast::<SharedHeader>();
        state.filter.0.borrow_mut().share(&(*header).counts);
        if scan.reads_heap() {
            return state.begin_heap_scan().borrow_mut().share(Some(&(*header).heap));
        }
        if let Some(group) = &mut state.group {
            group.shared = Some(&(*header).claimed_chunks);
            return;
        }
        let desc = node.executor().context().run(|| pg_sys::table_beginscan_parallel(table.raw(), scan_part(shared)));
        (*node.raw()).ss.ss_currentScanDesc = desc;
        TableScan::from_raw(desc).set_filter(Box::new(state.filter.clone()));
    }
}
