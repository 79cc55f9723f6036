//! Preserves the ERROR fields that pgrx's guard discards.
//!
//! pgrx's guard turns an ERROR into a panic, and raises a new ERROR with only its message, detail, hint and SQLSTATE.
//! Errors of user code, such as an index expression, also need their context, object names and positions. So [`keep`]
//! pushes an error context callback, which copies these fields from the first ERROR and adds them to the second.

use pgrx::PgLogLevel;
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString, c_char, c_int, c_void};

use crate::pg::pg_sys;

unsafe extern "C-unwind" {
    /// Adds a line to the context of the report being built (utils/elog.h).
    fn errcontext_msg(format: *const c_char, ...) -> c_int;
}

/// The fields that the guard would discard.
#[derive(Default)]
struct Fields {
    context: Option<CString>,
    names: [Option<CString>; 5],
    internal_query: Option<CString>,
    position: c_int,
    internal_position: c_int,
}

/// One call of [`keep`].
struct Frame {
    callback: pg_sys::ErrorContextCallback,
    /// The ERROR has unwound this frame, and is about to be rethrown.
    replay: Cell<bool>,
    fields: RefCell<Option<Fields>>,
}

thread_local! {
    /// Frames by depth. They are never freed, because PostgreSQL refers to an unwound one until the ERROR is rethrown.
    static FRAMES: RefCell<Vec<*mut Frame>> = const { RefCell::new(Vec::new()) };
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Leaves the frame, by return or by unwinding.
struct Leave(*mut Frame);

impl Drop for Leave {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
        // SAFETY: frames are never freed.
        unsafe {
            if std::thread::panicking() {
                (*self.0).replay.set(true);
                pg_sys::error_context_stack = &raw mut (*self.0).callback;
            } else {
                pg_sys::error_context_stack = (*self.0).callback.previous;
            }
        }
    }
}

/// Calls `body`, and preserves all fields of its ERROR. It must be the whole body of a guarded function, because the
/// ERROR has to be rethrown right afterwards.
pub fn keep<R>(body: impl FnOnce() -> R) -> R {
    let frame = enter();
    let _leave = Leave(frame);
    body()
}

fn enter() -> *mut Frame {
    let depth = DEPTH.get();
    DEPTH.set(depth + 1);
    FRAMES.with_borrow_mut(|frames| {
        if frames.len() == depth {
            let callback = pg_sys::ErrorContextCallback {
                previous: std::ptr::null_mut(),
                callback: Some(on_report),
                arg: std::ptr::null_mut(),
            };
            let frame = Frame { callback, replay: Cell::new(false), fields: RefCell::new(None) };
            frames.push(Box::into_raw(Box::new(frame)));
        }
        let frame = frames[depth];
        // SAFETY: frames are never freed, and no running call has this depth.
        unsafe {
            (*frame).replay.set(false);
            (*frame).fields.replace(None);
            (*frame).callback.arg = frame.cast();
            (*frame).callback.previous = pg_sys::error_context_stack;
            pg_sys::error_context_stack = &raw mut (*frame).callback;
        }
        frame
    })
}

/// The error context callback.
unsafe extern "C-unwind" fn on_report(argument: *mut c_void) {
    // SAFETY: the argument is the frame, which is never freed.
    let frame = unsafe { &*argument.cast::<Frame>() };
    if frame.replay.get() {
        if let Some(fields) = frame.fields.take() {
            add(fields);
        }
    } else if let Ok(mut fields) = frame.fields.try_borrow_mut() {
        *fields = current();
    }
}

/// The fields of the report being built, if it is an ERROR.
fn current() -> Option<Fields> {
    // PostgreSQL completes reads in critical sections, where it may log but nobody may allocate. An ERROR is a PANIC there.
    // SAFETY: only the main thread writes the counter.
    if unsafe { pg_sys::CritSectionCount } > 0 {
        return None;
    }
    crate::pg::memory::reserve::release_on_oom();
    // SAFETY: within a report there is error data; the copy is made outside of the context for errors, as it has to be.
    unsafe {
        // `FreeErrorData` would leave the copies of the file name, function name and message ID behind.
        let memory = crate::pg::memory::new_context(pg_sys::TopMemoryContext, c"Orochi error fields");
        let old = pg_sys::MemoryContextSwitchTo(memory);
        let data = pg_sys::CopyErrorData();
        pg_sys::MemoryContextSwitchTo(old);
        let error = &*data;
        let fields = (error.elevel >= PgLogLevel::ERROR as c_int).then(|| Fields {
            context: text(error.context),
            names: names(error),
            internal_query: text(error.internalquery),
            position: error.cursorpos,
            internal_position: error.internalpos,
        });
        pg_sys::MemoryContextDelete(memory);
        fields
    }
}

/// Updates the saved object names of the ERROR that is being raised.
///
/// # Safety
/// The strings of `report` must be null or terminated.
pub unsafe fn rename(report: &pg_sys::ErrorData) {
    FRAMES.with_borrow(|frames| {
        for frame in frames.iter().take(DEPTH.get()) {
            // SAFETY: frames are never freed, and the names in `report` are null or terminated.
            unsafe {
                if let Some(fields) = (**frame).fields.borrow_mut().as_mut() {
                    fields.names = names(report);
                }
            }
        }
    });
}

/// # Safety
/// The strings of `report` must be null or terminated.
unsafe fn names(report: &pg_sys::ErrorData) -> [Option<CString>; 5] {
    let names =
        [report.schema_name, report.table_name, report.column_name, report.datatype_name, report.constraint_name];
    // SAFETY: each name is a string of `report`, so it is null or terminated.
    names.map(|name| unsafe { text(name) })
}

/// # Safety
/// `field` must be null or a terminated string.
unsafe fn text(field: *mut c_char) -> Option<CString> {
    // SAFETY: `field` is not null here, so it is terminated. It is copied at once.
    (!field.is_null()).then(|| unsafe { CStr::from_ptr(field) }.to_owned())
}

/// Adds fields to the report being built.
fn add(fields: Fields) {
    use pg_sys::{
        PG_DIAG_COLUMN_NAME, PG_DIAG_CONSTRAINT_NAME, PG_DIAG_DATATYPE_NAME, PG_DIAG_SCHEMA_NAME, PG_DIAG_TABLE_NAME,
    };
    let codes =
        [PG_DIAG_SCHEMA_NAME, PG_DIAG_TABLE_NAME, PG_DIAG_COLUMN_NAME, PG_DIAG_DATATYPE_NAME, PG_DIAG_CONSTRAINT_NAME];
    // SAFETY: a context callback runs while a report is being built, and PostgreSQL copies the terminated strings.
    unsafe {
        for (code, name) in codes.into_iter().zip(fields.names) {
            if let Some(name) = name {
                pg_sys::err_generic_string(code as c_int, name.as_ptr());
            }
        }
        if let Some(query) = fields.internal_query {
            pg_sys::internalerrquery(query.as_ptr());
        }
        pg_sys::internalerrposition(fields.internal_position);
        pg_sys::errposition(fields.position);
        if let Some(context) = fields.context {
            errcontext_msg(c"%s".as_ptr(), context.as_ptr());
        }
    }
}
