//! Modifies an ERROR and rethrows it.

use super::error_fields;
use crate::pg::ffi::unguarded;
use crate::pg::pg_sys;
use cee_scape::{SigJmpBufFields, call_with_sigsetjmp};
use std::mem::MaybeUninit;

/// Changes the texts of a report, which are in memory of the current context.
pub type Change = unsafe extern "C-unwind" fn(*mut pg_sys::ErrorData);

/// The class of an SQLSTATE, as the code that ends in 000.
pub fn class(code: i32) -> i32 {
    code & 0xFFF
}

/// Calls `body`. What it raises in the SQLSTATE class `code` is given to `change`, and then raised again; every other ERROR passes as it was raised. Both keep all
/// their fields, which they would not if a guard took them apart.
///
/// # Safety
/// As a function that hands ERRORs on: neither `body` nor its callers up to the next guard may own anything.
pub unsafe fn changing<T>(code: i32, change: Change, body: impl FnOnce() -> T) -> T {
    // SAFETY: what PG_TRY and PG_CATCH do. The jump leads back here as long as `body` runs.
    unsafe {
        let (around, contexts) = (pg_sys::PG_exception_stack, pg_sys::error_context_stack);
        let memory = pg_sys::CurrentMemoryContext;
        let mut result = MaybeUninit::uninit();
        let jumped = call_with_sigsetjmp(false, |place| {
            pg_sys::PG_exception_stack = std::ptr::from_ref::<SigJmpBufFields>(place).cast_mut().cast();
            result.write(body());
            0
        });
        pg_sys::PG_exception_stack = around;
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
