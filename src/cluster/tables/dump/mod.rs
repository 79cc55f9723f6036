//! pg_dump of distributed tables and hypertables. [`patterns`] selects chunks and shards together with their table.
//!
//! On a cluster, [`catalog`] shows pg_dump each distributed table as an ordinary table, whose COPY reads all nodes in pg_dump's REPEATABLE READ
//! transaction. [`restore`] distributes it again. [`guards`] refuses dumps that would be partial or inconsistent.

pub mod catalog;
mod guards;
mod patterns;
mod restore;

pub use restore::is_restored;

use crate::pg::error::OrRaise;
use crate::pg::error::error_fields;
use crate::pg::pg_sys::{self, Node, NodeTag, TimestampTz};
use std::cell::Cell;
use std::ffi::{CStr, c_char};

/// How pg_dump sees distributed tables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// As ordinary tables.
    Logical,
    /// As partitioned tables with this server's shards.
    Physical,
}

thread_local! {
    /// The layout of the last dump, with the start time of its transaction.
    static DUMP: Cell<Option<(TimestampTz, Layout)>> = const { Cell::new(None) };
}

fn transaction_start() -> TimestampTz {
    // SAFETY: reads a variable of this process.
    unsafe { pg_sys::GetCurrentTransactionStartTimestamp() }
}

/// `None` unless the current transaction is a dump.
fn layout() -> Option<Layout> {
    DUMP.get().filter(|(start, _)| *start == transaction_start()).map(|(_, layout)| layout)
}

/// Whether this session has begun a dump. Raises nothing.
pub fn has_begun() -> bool {
    DUMP.get().is_some()
}

/// Whether [`intercept`] has to see a statement. Raises nothing.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn may_concern(node: *const Node) -> bool {
    use NodeTag::*;
    // SAFETY: the tag proves the cast, and the SET TRANSACTION forms have a name.
    unsafe {
        if (*node).type_ == T_VariableSetStmt {
            let set = &*node.cast::<pg_sys::VariableSetStmt>();
            return set.kind == pg_sys::VariableSetKind::VAR_SET_MULTI
                && CStr::from_ptr(set.name) == c"TRANSACTION SNAPSHOT";
        }
        matches!((*node).type_, T_SecLabelStmt | T_CopyStmt | T_DeclareCursorStmt | T_LockStmt)
    }
}

/// Checks a statement of a dump, or executes one of a restore; true if it is done.
///
/// # Safety
/// [`may_concern`] must hold for `node`, and `text` must be its source.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn intercept(node: *mut Node, text: *const c_char) -> bool {
    // SAFETY: the tag proves the cast, and the utility hook always gets a terminated text.
    error_fields::keep(|| unsafe {
        match (*node).type_ {
            NodeTag::T_SecLabelStmt => return restore::execute(&*node.cast()),
            NodeTag::T_VariableSetStmt => guards::note_imported_snapshot(),
            _ => guards::check_statement(node, CStr::from_ptr(text)).or_raise(),
        }
        false
    })
}
