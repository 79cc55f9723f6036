//! Modifies an ERROR and rethrows it.

use super::error_fields;
use crate::pg::ffi::unguarded;
use crate::pg::pg_sys;
use cee_scape::{SigJmpBufFields, call_with_sigsetjmp};
use std::mem::MaybeUninit;

/// Edits the strings of a report, which are allocated in the current memory context.
pub type Change = unsafe extern "C-unwind" fn(*mut pg_sys::ErrorData);

/// The class of an SQLSTATE, as the code that ends in 000.
pub fn class(code: i32) -> i32 {
    code & 0xFFF
}

/// Calls `body`. An ERROR of the SQLSTATE class `code` is passed to `change` and rethrown; any other is rethrown
/// unchanged. Unlike with pgrx's guard, all fields are preserved.
///
/// # Safety
/// An ERROR skips destructors, so neither `body` nor its callers up to the next guard may own anything.
pub unsafe fn changing<T>(code: i32, change: Change, body: impl FnOnce() -> T) -> T {
    // SAFETY: what PG_TRY and PG_CATCH do. The jump leads back here as long as `body` runs.
    unsafe {
        let (outer, contexts) = (pg_sys::PG_exception_stack, pg_sys::error_context_stack);
        let memory = pg_sys::CurrentMemoryContext;
        let mut result = MaybeUninit::uninit();
        let jumped = call_with_sigsetjmp(false, |buffer| {
            pg_sys::PG_exception_stack = std::ptr::from_ref::<SigJmpBufFields>(buffer).cast_mut().cast();
            result.write(body());
            0
        });
        pg_sys::PG_exception_stack = outer;
        pg_sys::error_context_stack = contexts;
        if jumped == 0 {
            return result.assume_init();
        }
        if class(unguarded::geterrcode()) != code {
            unguarded::pg_re_throw();
        }
        pg_sys::CurrentMemoryContext = memory;
        let report = unguarded::CopyErrorData();
        unguarded::FlushErrorState();
        change(report);
        error_fields::rename(&*report);
        unguarded::ReThrowError(report)
    }
}
