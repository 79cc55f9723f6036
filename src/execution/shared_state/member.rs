//! Custom scan callbacks of parallel-aware nodes.

use super::{SharedHeader, SharedState, size};
use crate::execution::custom_node::state;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{CustomScanState, ParallelContext, Size, shm_toc};
use pgrx::pg_guard;
use std::ffi::c_void;

/// What such a node knows.
pub trait Member {
    /// What its processes share, if there are several.
    fn shared(&mut self) -> &mut Option<SharedState>;

    /// Forgets all rows, those in shared memory among them, so that the node can start over.
    fn forget_rows(&mut self);

    /// Forgets them, and will give no more until it starts over. Called before the shared memory goes.
    fn finish(&mut self, shared: SharedState);
}

/// The workers that are planned, and the leader.
///
/// # Safety
/// `context` must be the plan's.
unsafe fn processes(context: *mut ParallelContext) -> usize {
    // SAFETY: the caller's promise.
    usize::try_from(unsafe { (*context).nworkers }).unwrap_or(0) + 1
}

#[pg_guard]
pub unsafe extern "C-unwind" fn estimate(_node: *mut CustomScanState, context: *mut ParallelContext) -> Size {
    // SAFETY: core's arguments.
    unsafe { size(processes(context)) }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn initialize<T: Member>(
    node: *mut CustomScanState,
    context: *mut ParallelContext,
    memory: *mut c_void,
) {
    // SAFETY: core's arguments; the memory is as large as `estimate` said, and stays until `shutdown`.
    unsafe {
        let state = state::<T>(node);
        state.forget_rows();
        // Without a segment there are no workers, and so no others.
        let segment = (*context).seg;
        let begin = || SharedState::create(memory.cast::<SharedHeader>(), processes(context), segment);
        *state.shared() = (!segment.is_null()).then(begin);
    }
}

/// Called by the leader when no worker runs.
#[pg_guard]
pub unsafe extern "C-unwind" fn reinitialize<T: Member>(
    node: *mut CustomScanState,
    context: *mut ParallelContext,
    _shared: *mut c_void,
) {
    // SAFETY: core's arguments; what this process had of the rows is forgotten before their memory goes.
    unsafe {
        let state = state::<T>(node);
        state.forget_rows();
        match *state.shared() {
            Some(shared) => shared.restart((*(*node).ss.ps.state).es_query_dsa),
            None if (*context).seg.is_null() => {}
            None => OrochiError::Internal("shared state of a parallel node was already released".into()).raise(),
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn initialize_worker<T: Member>(
    node: *mut CustomScanState,
    _toc: *mut shm_toc,
    memory: *mut c_void,
) {
    // SAFETY: core's arguments; the leader has initialised the memory.
    unsafe { *state::<T>(node).shared() = Some(SharedState::join(memory.cast())) }
}

/// Called when no more rows are wanted, before the shared memory goes.
#[pg_guard]
pub unsafe extern "C-unwind" fn shutdown<T: Member>(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let state = state::<T>(node);
        if let Some(shared) = state.shared().take() {
            state.finish(shared);
        }
    }
}
