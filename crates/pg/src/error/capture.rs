//! Catches errors. Afterwards, the caller must roll back or raise an error, unless the body held no resources.
//!
//! [`catch`] and [`on_error`] stop the panic into which pgrx turns an ERROR. The other functions use `PG_TRY`.

use super::originals::Original;
use super::report::{InternalQuery, Report, sqlstate_text};
use crate::ffi::unguarded;
use crate::pg_sys;
use crate::pg_sys::panic::{CaughtError, ErrorReportWithLevel};
use cee_scape::{SigJmpBufFields, call_with_sigsetjmp};
use pgrx::{PgSqlErrorCode, PgTryBuilder};
use std::ffi::{CStr, c_char, c_void};
use std::mem::MaybeUninit;
use std::panic::AssertUnwindSafe;
use std::ptr::null_mut;

/// An ERROR or panic that was caught.
#[derive(Debug, Clone)]
pub struct Failure {
    /// XX000 for an SQLSTATE that PostgreSQL does not define; see [`Self::code`].
    pub sqlstate: PgSqlErrorCode,
    /// Primary message.
    pub message: String,
    /// Detail, if there is one.
    pub detail: Option<String>,
    /// The remaining fields.
    others: Box<Report>,
}

impl From<Report> for Failure {
    fn from(mut report: Report) -> Self {
        Self {
            sqlstate: PgSqlErrorCode::from(report.code()),
            message: std::mem::take(&mut report.message),
            detail: report.detail.take(),
            others: Box::new(report),
        }
    }
}

impl Failure {
    pub fn new(sqlstate: PgSqlErrorCode, message: String) -> Self {
        Report { sqlstate: sqlstate_text(sqlstate as i32), message, ..Report::default() }.into()
    }

    /// The five characters of the SQLSTATE, even of one that PostgreSQL does not define.
    pub fn code(&self) -> &str {
        &self.others.sqlstate
    }

    pub fn into_report(self) -> Report {
        Report { message: self.message, detail: self.detail, ..*self.others }
    }

    /// Raises it as the failure of the operation `what`. An application's own error keeps its message.
    pub fn raise_as(self, what: String) -> ! {
        let is_from_application = self.sqlstate as i32 != self.others.code() || self.code().starts_with("P0");
        let mut report = self.into_report();
        if is_from_application {
            report.add_context(&what);
        } else {
            let cause = std::mem::replace(&mut report.message, what);
            report.detail = Some(match report.detail {
                Some(detail) => format!("{cause} {detail}"),
                None => cause,
            });
            report.context = None;
        }
        report.raise()
    }
}

/// A [`Failure`] that can be rethrown.
pub struct Caught {
    panic: Box<CaughtError>,
    /// `None` if Rust code has raised the error, and it has not passed through PostgreSQL.
    original: Option<Original>,
}

fn report_of(panic: &CaughtError) -> &ErrorReportWithLevel {
    use CaughtError::{ErrorReport, PostgresError, RustPanic};
    let (PostgresError(report) | ErrorReport(report) | RustPanic { ereport: report, .. }) = panic;
    report
}

impl Caught {
    fn new(panic: CaughtError) -> Self {
        let original = Original::take(report_of(&panic).line_number().cast_signed());
        Self { panic: Box::new(panic), original }
    }

    pub fn failure(&self) -> Failure {
        if let Some(original) = &self.original {
            // SAFETY: `CopyErrorData` has made the strings.
            return unsafe { to_report(original.data()) }.into();
        }
        let report = report_of(&self.panic);
        let mut failure = Failure::new(report.sql_error_code(), report.message().to_owned());
        failure.detail = report.detail().map(str::to_owned);
        failure.others.hint = report.hint().map(str::to_owned);
        failure
    }

    pub fn rethrow(self) -> ! {
        if let Some(original) = self.original {
            original.save();
        }
        self.panic.rethrow()
    }
}

/// Catches any ERROR or panic, including cancellations.
pub fn catch<R>(body: impl FnOnce() -> R) -> Result<R, Caught> {
    PgTryBuilder::new(AssertUnwindSafe(|| Ok(body()))).catch_others(|panic| Err(Caught::new(panic))).execute()
}

/// `None` after an error that `is_expected` accepts; others are rethrown. Nothing is rolled back, so `body` must hold only memory.
pub fn unless_invalid<R>(is_expected: impl FnOnce(PgSqlErrorCode) -> bool, body: impl FnOnce() -> R) -> Option<R> {
    match catch(body) {
        Ok(result) => Some(result),
        Err(caught) => {
            if !is_expected(caught.failure().sqlstate) {
                caught.rethrow();
            }
            None
        }
    }
}

/// Passes an error of `body` to `observe`, and rethrows it.
pub fn on_error<R>(body: impl FnOnce() -> R, observe: impl FnOnce(&Caught)) -> R {
    catch(body).unwrap_or_else(|caught| {
        observe(&caught);
        caught.rethrow()
    })
}

/// The class of an SQLSTATE, as the code that ends in 000.
pub fn class(code: i32) -> i32 {
    code & 0xFFF
}

/// `PG_TRY`. After `None`, the ERROR is still on PostgreSQL's error stack.
///
/// # Safety
/// An ERROR skips destructors, so `body` must own nothing outside a guarded function.
#[inline]
unsafe fn pg_try<R>(body: impl FnOnce() -> R) -> Option<R> {
    // SAFETY: the jump buffer is installed only while `body` runs. Without a jump, `result` has been written.
    unsafe {
        let (handler, contexts) = (pg_sys::PG_exception_stack, pg_sys::error_context_stack);
        let (memory, mut result) = (pg_sys::CurrentMemoryContext, MaybeUninit::uninit());
        let jumped = call_with_sigsetjmp(false, |buffer| {
            pg_sys::PG_exception_stack = std::ptr::from_ref::<SigJmpBufFields>(buffer).cast_mut().cast();
            result.write(body());
            0
        });
        (pg_sys::PG_exception_stack, pg_sys::error_context_stack) = (handler, contexts);
        if jumped != 0 {
            pg_sys::CurrentMemoryContext = memory;
        }
        (jumped == 0).then(|| result.assume_init())
    }
}

/// Edits the strings of a report, which are allocated in the current memory context.
pub type Change = unsafe extern "C-unwind" fn(*mut pg_sys::ErrorData);

/// Calls `body`. An ERROR of the SQLSTATE class `code` is passed to `change` and rethrown; any other is rethrown unchanged.
///
/// # Safety
/// An ERROR skips destructors, so neither `body` nor its callers up to the next guard may own anything.
pub unsafe fn changing<T>(code: i32, change: Change, body: impl FnOnce() -> T) -> T {
    // SAFETY: no frame that a jump passes owns anything, and an ERROR is on the stack when the closure runs.
    unsafe {
        pg_try(body).unwrap_or_else(|| {
            if class(unguarded::geterrcode()) != code {
                unguarded::pg_re_throw();
            }
            let report = unguarded::CopyErrorData();
            unguarded::FlushErrorState();
            change(report);
            unguarded::ReThrowError(report)
        })
    }
}

/// The report has no context from outside `body`.
fn catch_report<R>(body: impl FnOnce() -> R) -> Result<R, Box<Report>> {
    #[pgrx::pg_guard]
    unsafe extern "C-unwind" fn guarded(body: *mut c_void) {
        // SAFETY: `catch_report` passes its closure, which outlives this call.
        unsafe { (*body.cast::<&mut dyn FnMut()>())() };
    }
    let (mut body, mut result) = (Some(body), None);
    let mut run: &mut dyn FnMut() = &mut || result = body.take().map(|body| body());
    // SAFETY: the guard unwinds the Rust frames, so the jump passes none that owns anything. `pg_try` restores the context stack.
    unsafe {
        pg_try(|| {
            pg_sys::error_context_stack = null_mut();
            guarded((&raw mut run).cast());
        });
        result.ok_or_else(|| {
            crate::memory::reserve::release_on_oom();
            let data = unguarded::CopyErrorData();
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
        sqlstate: sqlstate_text(data.sqlerrcode),
        message: text(data.message).unwrap_or_default(),
        detail: text(data.detail),
        hint: text(data.hint),
        context: text(data.context),
        schema: text(data.schema_name),
        table: text(data.table_name),
        column: text(data.column_name),
        data_type: text(data.datatype_name),
        constraint: text(data.constraint_name),
        internal_query: InternalQuery { text: text(data.internalquery), position: data.internalpos },
    }
}

/// Like [`on_error`], with all fields. `observe` must not call PostgreSQL.
pub fn inspect<R>(body: impl FnOnce() -> R, observe: impl FnOnce(Box<Report>)) -> R {
    catch_report(body).unwrap_or_else(|report| {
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
        let outcome = catch_report(|| {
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
    catch_report(body).unwrap_or_else(|mut report| {
        report.add_context(lines);
        report.raise()
    })
}
