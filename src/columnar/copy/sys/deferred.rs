//! Defers input errors until it is known whether an earlier line also failed.

use crate::pg::error::capture::{self, Caught, class};
use crate::pg::pg_sys;
use pgrx::PgSqlErrorCode::{ERRCODE_DATA_EXCEPTION, ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION};

/// Catches data errors and constraint violations. Nothing is rolled back, so the transaction may only wait until it rethrows the error.
/// Other errors may leave a state in which even that is unsafe.
pub fn catch<R>(body: impl FnOnce() -> R) -> Result<R, Caught> {
    // SAFETY: only the main thread uses these variables, and the pointers are only copied.
    let (memory, owner, context) =
        unsafe { (pg_sys::CurrentMemoryContext, pg_sys::CurrentResourceOwner, pg_sys::error_context_stack) };
    capture::catch(body).map_err(|caught| {
        let found = class(caught.failure().into_report().code());
        if found != ERRCODE_DATA_EXCEPTION as i32 && found != ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION as i32 {
            caught.rethrow();
        }
        // SAFETY: all three belong to enclosing frames, and no abort has run that could have freed them.
        unsafe {
            pg_sys::CurrentMemoryContext = memory;
            pg_sys::CurrentResourceOwner = owner;
            pg_sys::error_context_stack = context;
        }
        caught
    })
}
