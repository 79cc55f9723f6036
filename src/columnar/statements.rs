//! Utility statements that need special handling for columnar tables.

use super::{am, options, rewrites, storage};
use crate::pg::catalog::{RelKind, label};
use crate::pg::node::{Ref, field, items, parse_tree};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, server};

fn is_columnar_table(oid: Oid) -> bool {
    am::is_columnar(OpenRel::part(oid, LockMode::AccessShare).rel())
}

/// A heap table without wide columns has no TOAST relation, and an empty one becomes a columnar table without a storage relation. A
/// columnar table that becomes a heap leaves options behind that pg_dump would not be able to restore.
///
/// # Safety
/// `statement` must be an ALTER TABLE statement that has been executed.
pub unsafe fn after_alter_table(statement: *mut pg_sys::AlterTableStmt) {
    // SAFETY: the parse tree outlives the statement's execution.
    let statement = unsafe { Ref::of(statement) };
    if !items!(statement.cmds, AlterTableCmd)
        .any(|command| command.subtype == pg_sys::AlterTableType::AT_SetAccessMethod)
    {
        return;
    }
    let Some(oid) = parse_tree::relation(field!(statement.relation)) else { return };
    server::next_command();
    if is_columnar_table(oid) {
        storage::ensure_storage(oid);
    } else if RelKind::of(oid) != RelKind::PARTITIONED_TABLE || label::get(oid, 0, label::HYPERTABLE).is_none() {
        // The options of a hypertable are those of its future columnar chunks.
        options::forget(oid);
    }
    rewrites::record(oid);
}
