//! Tells auditing libraries of a COPY that has not passed through their utility hook.
//!
//! Their permission hook expects a statement to be running, and pgaudit crashes without one. Pipelines and mirrors have
//! none, and a library that was loaded before Orochi does not see the statements that Orochi executes itself.

use crate::node::make;
use crate::pg_sys::{self, CmdType};
use crate::server::{self, backend};
use std::ffi::c_char;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Whether such a library was loaded before Orochi.
pub static IS_BYPASSED: AtomicBool = AtomicBool::new(false);

/// Calls `body`, which checks permissions. If necessary, an empty query with the COPY's text is open meanwhile.
///
/// # Safety
/// `text` must be null or terminated.
pub(super) unsafe fn announced<R>(text: *const c_char, body: impl FnOnce() -> R) -> R {
    // SAFETY: hooks are set only by the main thread.
    let is_audited = unsafe { pg_sys::ExecutorCheckPerms_hook }.is_some();
    let is_seen = backend::active_portal().is_some() && !IS_BYPASSED.load(Relaxed);
    if !is_audited || is_seen {
        return body();
    }
    let text = if text.is_null() { c"COPY".as_ptr() } else { text };
    let plan = make!(PlannedStmt, commandType = CmdType::CMD_SELECT).raw();
    // SAFETY: the plan is a Result without columns, which is started as for EXPLAIN and never run. After an error, its
    // executor state is freed with the current memory context.
    unsafe {
        (*plan).planTree = make!(Result, resconstantqual = crate::node::Nil).raw().cast();
        let query = server::with_snapshot(|| {
            let snapshot = pg_sys::GetActiveSnapshot();
            let query = pg_sys::CreateQueryDesc(
                plan,
                text,
                snapshot,
                null_mut(),
                pg_sys::None_Receiver,
                null_mut(),
                null_mut(),
                0,
            );
            pg_sys::ExecutorStart(query, pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32);
            query
        });
        let result = body();
        pg_sys::ExecutorEnd(query);
        pg_sys::FreeQueryDesc(query);
        result
    }
}
