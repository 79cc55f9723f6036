//! pg_dump of distributed tables and hypertables. [`patterns`] and [`part_schemas`] select chunks and shards together with their table.
//!
//! On a cluster, [`catalog`] shows pg_dump each distributed table as an ordinary table, whose COPY reads all nodes in pg_dump's REPEATABLE READ
//! transaction. [`restore`] distributes it again. [`guards`] refuses dumps that would be partial or inconsistent.

pub(super) mod catalog;
mod guards;
mod part_schemas;
mod patterns;
mod restore;

pub use restore::is_restored;

use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::error::OrRaise;
use crate::pg::node::NodeRef;
use crate::pg::node::parse_tree::Utility;
use crate::pg::pg_sys::NodeTag;
use crate::pg::session_state::PerTransaction;
use std::cell::Cell;

/// How pg_dump sees distributed tables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// As ordinary tables.
    Logical,
    /// As partitioned tables with this server's shards.
    Physical,
}

thread_local! {
    static LAYOUT: PerTransaction<Option<Layout>> = PerTransaction::default();
    static HAS_BEGUN: Cell<bool> = const { Cell::new(false) };
}

/// The current transaction is a dump.
fn begin(layout: Layout) {
    PerTransaction::set(&LAYOUT, Some(layout));
    HAS_BEGUN.set(true);
}

/// `None` unless the current transaction is a dump.
fn layout() -> Option<Layout> {
    PerTransaction::get(&LAYOUT)
}

/// Whether the current transaction belongs to a dump.
pub fn is_running() -> bool {
    layout().is_some() || crate::clients::pg_dump::is_worker(guards::has_imported_snapshot())
}

/// Whether this session has begun a dump. Raises nothing.
pub fn has_begun() -> bool {
    HAS_BEGUN.get()
}

/// Whether [`intercept`] has to see a statement. Raises nothing.
pub fn may_concern(statement: NodeRef) -> bool {
    use NodeTag::*;
    match statement.as_set() {
        Some(set) => set.imports_snapshot(),
        None => matches!(statement.tag(), T_SecLabelStmt | T_CopyStmt | T_DeclareCursorStmt | T_LockStmt),
    }
}

/// Checks a statement of a dump, or executes one of a restore; true if it is done. [`may_concern`] must hold.
#[pgrx::pg_guard]
pub extern "C-unwind" fn intercept(statement: UtilityPlan, origin: Origin) -> bool {
    match statement.node().utility() {
        Utility::SecurityLabel(label) => return restore::execute(label),
        Utility::Set(_) => guards::note_imported_snapshot(),
        _ => guards::check_statement(statement.node(), origin.text()).or_raise(),
    }
    false
}
