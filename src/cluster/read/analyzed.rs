//! EXPLAIN ANALYZE of what other nodes execute: they note how they do so, and are asked for it when their rows have come.

use super::explain::property;
use crate::cluster::connection::Link;
use crate::cluster::map::NodeId;
use crate::pg::error::OrochiError;
use pgrx::pg_sys::{self, ExplainState, InstrumentOption, QueryDesc};
use pgrx::prelude::*;
use std::cell::{Cell, RefCell};
use std::ffi::CStr;
use std::ptr;

thread_local! {
    /// What the next query of this session is to note, as PostgreSQL counts it.
    static WANTED: Cell<i32> = const { Cell::new(0) };
    /// The query that notes it.
    static NOTING: Cell<*mut QueryDesc> = const { Cell::new(ptr::null_mut()) };
    static NOTED: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Has a node note how it executes the next query.
pub fn ask_for(link: &Link, instruments: i32) -> Result<(), OrochiError> {
    link.start_reading(&format!("SELECT orochi_internal.explain_next({instruments})"))?;
    link.end().map(drop)
}

/// How a node has executed the query, all of whose rows have been read.
pub fn noted_by(link: &Link) -> Result<(NodeId, String), OrochiError> {
    link.start_reading("SELECT orochi_internal.last_explained()")?;
    let answer = link.end()?;
    let text = answer.as_ref().and_then(|answer| answer.value(0, 0)).unwrap_or_default();
    Ok((link.node().id, text.to_string_lossy().into_owned()))
}

/// Shows the plan of a node.
///
/// # Safety
/// `out` must be valid.
pub unsafe fn show(name: &str, plan: &str, out: *mut ExplainState) {
    // SAFETY: the caller's promise.
    unsafe {
        let indent = match (*out).format {
            pg_sys::ExplainFormat::EXPLAIN_FORMAT_TEXT => " ".repeat(2 * (*out).indent.unsigned_abs() as usize + 4),
            _ => String::new(),
        };
        property(name, &plan.lines().map(|line| format!("\n{indent}{line}")).collect::<String>(), out);
    }
}

/// Whether the query that starts has to be told to [`begin`]. Raises nothing.
pub fn is_wanted() -> bool {
    WANTED.get() != 0
}

/// Has a query that is about to start note how it is executed. Raises nothing.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn begin(query: *mut QueryDesc) {
    // SAFETY: the caller's promise.
    unsafe { (*query).instrument_options |= WANTED.take() };
    NOTING.set(query);
}

/// Whether [`end`] has to be called for a query that is complete. Raises nothing.
pub fn is_noting(query: *mut QueryDesc) -> bool {
    !query.is_null() && NOTING.get() == query
}

/// Keeps what a query has noted.
///
/// # Safety
/// `query` must be complete, and not have ended.
#[pg_guard]
pub unsafe extern "C-unwind" fn end(query: *mut QueryDesc) {
    NOTING.set(ptr::null_mut());
    // SAFETY: the caller's promise.
    NOTED.set(unsafe { plan_text(query, true) });
}

/// The plan of a query, with what it has noted.
///
/// # Safety
/// `query` must have started, and not have ended.
pub unsafe fn plan_text(query: *mut QueryDesc, costs: bool) -> String {
    // SAFETY: the caller's promise; as auto_explain does it. The text ends with a line feed and is terminated.
    unsafe {
        let out = pg_sys::NewExplainState();
        let has = |option: InstrumentOption::Type| (*query).instrument_options & option as i32 != 0;
        ((*out).analyze, (*out).costs) = ((*query).instrument_options != 0, costs);
        (*out).timing = has(InstrumentOption::INSTRUMENT_TIMER);
        (*out).buffers = has(InstrumentOption::INSTRUMENT_BUFFERS);
        (*out).wal = has(InstrumentOption::INSTRUMENT_WAL);
        pg_sys::ExplainBeginOutput(out);
        pg_sys::ExplainPrintPlan(out, query);
        pg_sys::ExplainEndOutput(out);
        CStr::from_ptr((*(*out).str_).data).to_string_lossy().into_owned()
    }
}

/// Has the next query of this session note how it is executed.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.explain_next(instruments int) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn explain_next(instruments: i32) {
    NOTED.take();
    WANTED.set(instruments & InstrumentOption::INSTRUMENT_ALL as i32);
}

/// What it has noted, as EXPLAIN ANALYZE says it.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.last_explained() RETURNS text
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn last_explained() -> String {
    NOTED.take()
}
