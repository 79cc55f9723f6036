//! Catches an ERROR with all its fields, so that it can be raised in another process.

use super::error_fields;
use super::report::Report;
use crate::pg::ffi::unguarded;
use crate::pg::pg_sys;
use cee_scape::{SigJmpBufFields, call_with_sigsetjmp};
use std::ffi::{CStr, c_char, c_void};
use std::ptr::null_mut;

/// After an `Err`, the caller must roll back or raise an error. The report has no context from outside `body`.
fn catch<R>(body: impl FnOnce() -> R) -> Result<R, Box<Report>> {
    #[pgrx::pg_guard]
    unsafe extern "C-unwind" fn guarded(body: *mut c_void) {
        // SAFETY: `catch` passes its closure, which outlives this call.
        error_fields::keep(unsafe { &mut *body.cast::<&mut dyn FnMut()>() });
    }
    let (mut body, mut result) = (Some(body), None);
    let mut run: &mut dyn FnMut() = &mut || result = body.take().map(|body| body());
    // SAFETY: PG_TRY and PG_CATCH. The guard unwinds the Rust frames, so the jump passes none that owns anything.
    unsafe {
        let (handler, memory) = (pg_sys::PG_exception_stack, pg_sys::CurrentMemoryContext);
        let contexts = std::ptr::replace(&raw mut pg_sys::error_context_stack, null_mut());
        call_with_sigsetjmp(false, |place| {
            pg_sys::PG_exception_stack = std::ptr::from_ref::<SigJmpBufFields>(place).cast_mut().cast();
            guarded((&raw mut run).cast());
            0
        });
        (pg_sys::PG_exception_stack, pg_sys::error_context_stack) = (handler, contexts);
        result.ok_or_else(|| {
            pg_sys::CurrentMemoryContext = memory;
            let data = pg_sys::CopyErrorData();
            unguarded::FlushErrorState();
            let report = Box::new(to_report(&*data));
            pg_sys::FreeErrorData(data);
            report
        })
    }
}

/// # Safety
/// The strings of `data` must be null or terminated.
unsafe fn to_report(data: &pg_sys::ErrorData) -> Report {
    // SAFETY: each `field` is a string of `data`, and is not null here, so it is terminated.
    let text =
        |field: *mut c_char| (!field.is_null()).then(|| unsafe { CStr::from_ptr(field) }.to_string_lossy().into());
    Report {
        sqlstate: (0..5).map(|place| char::from(b'0' + (data.sqlerrcode >> (6 * place) & 0x3F) as u8)).collect(),
        message: text(data.message).unwrap_or_default(),
        detail: text(data.detail),
        hint: text(data.hint),
        context: text(data.context),
        schema: text(data.schema_name),
        table: text(data.table_name),
        column: text(data.column_name),
        data_type: text(data.datatype_name),
        constraint: text(data.constraint_name),
    }
}

/// Passes an error of `body` to `observe`, and rethrows it. `observe` must not call PostgreSQL.
pub fn inspect<R>(body: impl FnOnce() -> R, observe: impl FnOnce(Box<Report>)) -> R {
    catch(body).unwrap_or_else(|report| {
        observe(report.clone());
        report.raise()
    })
}

/// Runs `body` in a subtransaction, which commits if `body` also returns true. Cancellations are caught too.
pub fn in_subtransaction<R>(body: impl FnOnce() -> (R, bool)) -> Result<R, Box<Report>> {
    // SAFETY: the sequence of a PL/pgSQL exception block. If the release fails, the subtransaction is still open.
    unsafe {
        let (memory, owner) = (pg_sys::CurrentMemoryContext, pg_sys::CurrentResourceOwner);
        pg_sys::BeginInternalSubTransaction(std::ptr::null());
        pg_sys::CurrentMemoryContext = memory;
        let outcome = catch(|| {
            let (value, commits) = body();
            if commits {
                pg_sys::ReleaseCurrentSubTransaction();
            }
            (value, commits)
        });
        if !matches!(outcome, Ok((_, true))) {
            pg_sys::RollbackAndReleaseCurrentSubTransaction();
        }
        (pg_sys::CurrentMemoryContext, pg_sys::CurrentResourceOwner) = (memory, owner);
        outcome.map(|(value, _)| value)
    }
}

/// Appends lines to the context of an error that `body` raises.
pub fn with_context<R>(lines: Option<&str>, body: impl FnOnce() -> R) -> R {
    let Some(lines) = lines else { return body() };
    catch(body).unwrap_or_else(|mut report| {
        report.context = Some(report.context.take().map_or_else(|| lines.into(), |inner| format!("{inner}\n{lines}")));
        report.raise()
    })
}
