//! EXPLAIN ANALYZE on other nodes: they instrument the remote query, and the coordinator fetches their plans after the rows.

use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport::Link;
use crate::pg::error::OrochiError;
use crate::pg::executor::Explain;
use crate::pg::executor::substatement::plan_text;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, InstrumentOption, QueryDesc};
use pgrx::prelude::*;
use std::cell::{Cell, RefCell};
use std::ffi::CString;
use std::ptr;

thread_local! {
    /// The instrumentation options for the next query of this session.
    static NEXT_OPTIONS: Cell<i32> = const { Cell::new(0) };
    /// The instrumented query. It dangles after an error, so it is only compared.
    static INSTRUMENTED_QUERY: Cell<*mut QueryDesc> = const { Cell::new(ptr::null_mut()) };
    static LAST_PLAN: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Has a node instrument its next query.
pub fn request(link: &Link, instruments: i32) -> Result<(), OrochiError> {
    link.start_reading(&format!("SELECT orochi_internal.explain_next({instruments})"))?;
    link.end().map(drop)
}

/// The node's plan, once all rows have been read.
pub fn fetch(link: &Link) -> Result<(NodeId, String), OrochiError> {
    link.start_reading("SELECT orochi_internal.last_explained()")?;
    let answer = link.end()?;
    let text = answer.as_ref().and_then(|answer| answer.value(0, 0)).unwrap_or_default();
    Ok((link.node().id, text.to_string_lossy().into_owned()))
}

/// Writes a node's plan as an indented property.
pub fn show(name: &str, plan: &str, out: Explain) {
    let is_text = out.format == pg_sys::ExplainFormat::EXPLAIN_FORMAT_TEXT;
    let indent = " ".repeat(if is_text { 2 * out.indent.unsigned_abs() as usize + 4 } else { 0 });
    property(name, &plan.lines().map(|line| format!("\n{indent}{line}")).collect::<String>(), out);
}

pub fn property(name: &str, text: &str, out: Explain) {
    if let (Ok(name), Ok(text)) = (CString::new(name), CString::new(text)) {
        out.text(&name, &text);
    }
}

/// Whether [`begin`] must be called for the query that is starting. Raises nothing.
pub fn is_wanted() -> bool {
    NEXT_OPTIONS.get() != 0
}

/// Enables instrumentation for a query that is about to start. Raises nothing.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn begin(query: *mut QueryDesc) {
    // SAFETY: `query` is the valid descriptor of the starting query, and the executor reads its options only when it starts.
    unsafe { (*query).instrument_options |= NEXT_OPTIONS.take() };
    INSTRUMENTED_QUERY.set(query);
}

/// Whether [`end`] has to be called for a query that is complete. Raises nothing.
pub fn is_instrumented(query: *mut QueryDesc) -> bool {
    !query.is_null() && INSTRUMENTED_QUERY.get() == query
}

/// Saves the instrumented plan for `last_explained`.
///
/// # Safety
/// `query` must be complete, and not have ended.
#[pg_guard]
pub unsafe extern "C-unwind" fn end(query: *mut QueryDesc) {
    INSTRUMENTED_QUERY.set(ptr::null_mut());
    // SAFETY: the descriptor is freed only after `ExecutorEnd`, which has not run yet.
    LAST_PLAN.set(plan_text(unsafe { Ref::of(query) }, true));
}

/// Instruments the next query of this session.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.explain_next(instruments int) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn explain_next(instruments: i32) {
    LAST_PLAN.take();
    NEXT_OPTIONS.set(instruments & InstrumentOption::INSTRUMENT_ALL as i32);
}

/// The EXPLAIN ANALYZE output of that query.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.last_explained() RETURNS text
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn last_explained() -> String {
    LAST_PLAN.take()
}
