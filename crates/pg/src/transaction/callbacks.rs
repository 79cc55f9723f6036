//! Transaction and subtransaction callbacks. The one that was registered last runs first.
//!
//! No error guard is added here, because most callbacks return at once for most transactions. One that may raise an error needs `#[pg_guard]`.

use super::ids::SubXid;
use crate::pg_sys::{self, SubXactEvent, XactEvent};
use std::ffi::c_void;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Event {
    Commit,
    ParallelCommit,
    Abort,
    ParallelAbort,
    Prepare,
    PreCommit,
    ParallelPreCommit,
    PrePrepare,
}

impl Event {
    /// Before COMMIT or PREPARE, where an error still aborts the transaction. False in parallel workers.
    #[inline]
    pub fn is_before_end(self) -> bool {
        matches!(self, Self::PreCommit | Self::PrePrepare)
    }

    /// After COMMIT, ROLLBACK or PREPARE. False in parallel workers.
    #[inline]
    pub fn is_end(self) -> bool {
        matches!(self, Self::Commit | Self::Abort | Self::Prepare)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum SubEvent {
    Start,
    Commit,
    Abort,
    PreCommit,
}

type Callback = extern "C-unwind" fn(Event);
type SubCallback = extern "C-unwind" fn(event: SubEvent, id: SubXid, parent: SubXid);

/// Registers a callback for the life of the process.
pub fn register(callback: Callback) {
    // SAFETY: the argument has the type that `dispatch` expects, and the library is never unloaded.
    unsafe { pg_sys::RegisterXactCallback(Some(dispatch), callback as *mut c_void) }
}

/// Registers a callback, or moves it ahead of all others if it is registered.
///
/// # Safety
/// No transaction callback may be running, because this frees an entry of the list that PostgreSQL would be walking.
pub unsafe fn register_first(callback: Callback) {
    // SAFETY: nothing is walking the list, and a callback that is not in it is ignored.
    unsafe { pg_sys::UnregisterXactCallback(Some(dispatch), callback as *mut c_void) };
    register(callback);
}

/// Registers a subtransaction callback for the life of the process.
pub fn register_sub(callback: SubCallback) {
    // SAFETY: the argument has the type that `dispatch_sub` expects, and the library is never unloaded.
    unsafe { pg_sys::RegisterSubXactCallback(Some(dispatch_sub), callback as *mut c_void) }
}

/// Not inlined, so that it has one address to unregister.
#[inline(never)]
unsafe extern "C-unwind" fn dispatch(event: XactEvent::Type, callback: *mut c_void) {
    // SAFETY: PostgreSQL passes back the function pointer that `register` gave it.
    let callback = unsafe { std::mem::transmute::<*mut c_void, Callback>(callback) };
    callback(match event {
        XactEvent::XACT_EVENT_COMMIT => Event::Commit,
        XactEvent::XACT_EVENT_PARALLEL_COMMIT => Event::ParallelCommit,
        XactEvent::XACT_EVENT_ABORT => Event::Abort,
        XactEvent::XACT_EVENT_PARALLEL_ABORT => Event::ParallelAbort,
        XactEvent::XACT_EVENT_PREPARE => Event::Prepare,
        XactEvent::XACT_EVENT_PRE_COMMIT => Event::PreCommit,
        XactEvent::XACT_EVENT_PARALLEL_PRE_COMMIT => Event::ParallelPreCommit,
        XactEvent::XACT_EVENT_PRE_PREPARE => Event::PrePrepare,
        _ => return,
    });
}

unsafe extern "C-unwind" fn dispatch_sub(
    event: SubXactEvent::Type,
    id: pg_sys::SubTransactionId,
    parent: pg_sys::SubTransactionId,
    callback: *mut c_void,
) {
    // SAFETY: PostgreSQL passes back the function pointer that `register_sub` gave it.
    let callback = unsafe { std::mem::transmute::<*mut c_void, SubCallback>(callback) };
    let event = match event {
        SubXactEvent::SUBXACT_EVENT_START_SUB => SubEvent::Start,
        SubXactEvent::SUBXACT_EVENT_COMMIT_SUB => SubEvent::Commit,
        SubXactEvent::SUBXACT_EVENT_ABORT_SUB => SubEvent::Abort,
        SubXactEvent::SUBXACT_EVENT_PRE_COMMIT_SUB => SubEvent::PreCommit,
        _ => return,
    };
    callback(event, SubXid(id), SubXid(parent));
}
