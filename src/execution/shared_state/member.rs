//! Custom scan callbacks of parallel-aware nodes.

use super::{SharedHeader, SharedState, size};
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::custom_node::state;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::CustomNode;
use crate::pg::pg_sys::{CustomExecMethods, CustomScanState, ParallelContext, shm_toc};
use pgrx::pg_guard;
use std::ffi::c_void;

/// The state of a parallel-aware node.
pub trait ParallelAware {
    /// `None` in serial execution.
    fn shared(&mut self) -> &mut Option<SharedState>;

    /// Discards all rows, including those in shared memory, for a rescan.
    fn discard_rows(&mut self);

    /// Discards all rows and ends the output. Called before the shared memory is detached.
    fn finish(&mut self, shared: SharedState);

    /// Frees the node's own shared allocations before a rescan.
    ///
    /// # Safety
    /// No worker may be running, and the shared state must be reinitialized next.
    unsafe fn free_shared(&mut self) -> Result<(), OrochiError> {
        Ok(())
    }
}

/// The callbacks of a parallel-aware node with a state of type `T`.
pub const fn methods<T: ParallelAware + Callbacks>() -> CustomExecMethods {
    CustomExecMethods {
        EstimateDSMCustomScan: Some(estimate),
        InitializeDSMCustomScan: Some(initialize::<T>),
        ReInitializeDSMCustomScan: Some(reinitialize::<T>),
        InitializeWorkerCustomScan: Some(initialize_worker::<T>),
        ShutdownCustomScan: Some(shutdown::<T>),
        ..callbacks::methods::<T>()
    }
}

/// The workers that are planned, and the leader.
///
/// # Safety
/// `context` must be the plan's.
unsafe fn processes(context: *mut ParallelContext) -> usize {
    // SAFETY: the context lives during the callback that received it.
    usize::try_from(unsafe { (*context).nworkers }).unwrap_or(0) + 1
}

#[pg_guard]
unsafe extern "C-unwind" fn estimate(_node: *mut CustomScanState, context: *mut ParallelContext) -> usize {
    // SAFETY: Gather passes the parallel context that it is sizing.
    unsafe { size(processes(context)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn initialize<T: ParallelAware>(
    node: *mut CustomScanState,
    context: *mut ParallelContext,
    memory: *mut c_void,
) {
    // SAFETY: only an idle node with a state of type `T` gets here. The memory has the size from `estimate`, and lasts until `shutdown`.
    unsafe {
        let state = state::<T>(node);
        state.discard_rows();
        // Without a segment there are no workers, and so no others.
        let segment = (*context).seg;
        let begin = || SharedState::create(memory.cast::<SharedHeader>(), processes(context), segment);
        *state.shared() = (!segment.is_null()).then(begin);
    }
}

/// Called by the leader when no worker runs.
#[pg_guard]
unsafe extern "C-unwind" fn reinitialize<T: ParallelAware>(
    node: *mut CustomScanState,
    context: *mut ParallelContext,
    _shared: *mut c_void,
) {
    // SAFETY: the node has a state of type `T`, and all workers have ended. This process discards its rows before it reads again.
    unsafe {
        let state = state::<T>(node);
        state.free_shared().or_raise();
        state.discard_rows();
        match *state.shared() {
            Some(shared) => shared.restart(CustomNode::of(node).executor().shared_area()),
            None if (*context).seg.is_null() => {}
            None => OrochiError::Internal("shared state of a parallel node was already released".into()).raise(),
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn initialize_worker<T: ParallelAware>(
    node: *mut CustomScanState,
    _toc: *mut shm_toc,
    memory: *mut c_void,
) {
    // SAFETY: the node has a state of type `T`, and the leader initialized the memory before it launched this worker.
    unsafe { *state::<T>(node).shared() = Some(SharedState::join(memory.cast())) }
}

/// Called before the shared memory is detached.
#[pg_guard]
unsafe extern "C-unwind" fn shutdown<T: ParallelAware>(node: *mut CustomScanState) {
    // SAFETY: only a node with a state of type `T` has this callback, and it is not running.
    unsafe {
        let state = state::<T>(node);
        if let Some(shared) = state.shared().take() {
            state.finish(shared);
        }
    }
}
