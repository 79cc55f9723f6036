//! Executes statements and their parts.
//!
//! - [`supplied_columns`]: what constraint violations may show.
//! - [`triggers`], [`trigger_call`], [`transition_tables`], [`result_relation`]: triggers.
//! - [`query_desc`]: a starting query. [`subquery`], [`standalone`]: execution outside a plan. [`cursor`]: WHERE CURRENT OF.
//! - [`lexer`], [`raw_syntax`]: the tokens and names in SQL text.

pub mod cursor;
pub mod lexer;
pub mod query_desc;
pub mod raw_syntax;
pub mod result_relation;
pub mod standalone;
pub mod subquery;
pub mod supplied_columns;
pub mod transition_tables;
pub mod trigger_call;
pub mod triggers;

use crate::pg_sys;
use std::ffi::{CStr, c_char, c_int};

// PRIVATE: [planner] Marks deparsed statements and their function calls with a negative location.
// Check: `standard_planner` copies `stmt_location`; `CleanQuerytext` takes it for unknown.
/// The `stmt_location` of a deparsed statement. PostgreSQL treats it as unknown and copies it to the plan; no SQL text can produce it.
pub const DEPARSED: c_int = -2;

/// Whether the `Query` or `PlannedStmt` with this `stmt_location` is a deparsed statement of a coordinator. For the `location` of a function
/// call: whether it stands in the text of one, and not in a policy, view or inlined function.
pub fn is_deparsed(stmt_location: c_int) -> bool {
    stmt_location == DEPARSED
}

/// A statement's part of a query string.
///
/// # Safety
/// `text` must be terminated.
pub unsafe fn own_text(statement: &pg_sys::PlannedStmt, text: *const c_char) -> String {
    // SAFETY: `text` is terminated, and the statement's offsets are clamped to its length.
    let whole = unsafe { CStr::from_ptr(text) }.to_bytes();
    let start = usize::try_from(statement.stmt_location).unwrap_or(0).min(whole.len());
    let length = usize::try_from(statement.stmt_len).ok().filter(|length| *length > 0);
    let end = length.map_or(whole.len(), |length| (start + length).min(whole.len()));
    String::from_utf8_lossy(&whole[start..end]).into_owned()
}
