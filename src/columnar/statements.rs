//! Utility statements that need special handling for columnar tables.

use super::{am, options, rewrites, storage};
use crate::pg::catalog::label;
use crate::pg::pg_sys::*;
use crate::pg::{LockMode, OidExt, compat};

fn is_columnar_table(oid: Oid) -> bool {
    // SAFETY: opened and closed here; relations of other kinds have no table access method.
    unsafe {
        let relation = try_relation_open(oid, LockMode::AccessShare.raw());
        if relation.is_null() {
            return false;
        }
        let columnar = am::is_columnar(relation);
        relation_close(relation, LockMode::NoLock.raw());
        columnar
    }
}

/// A heap table without wide columns has no TOAST relation, and an empty one becomes a columnar table without a storage relation. A
/// columnar table that becomes a heap leaves options behind that pg_dump would not be able to restore.
///
/// # Safety
/// `statement` must be an ALTER TABLE statement that has been executed.
pub unsafe fn after_alter_table(statement: *mut AlterTableStmt) {
    // SAFETY: the caller's promise.
    unsafe {
        let commands = compat::pointers::<AlterTableCmd>((*statement).cmds);
        if !commands.iter().any(|c| (**c).subtype == AlterTableType::AT_SetAccessMethod) {
            return;
        }
        let oid = RangeVarGetRelidExtended(
            (*statement).relation,
            LockMode::NoLock.raw(),
            RVROption::RVR_MISSING_OK,
            None,
            std::ptr::null_mut(),
        );
        if oid.is_invalid() {
            return;
        }
        CommandCounterIncrement();
        if is_columnar_table(oid) {
            storage::ensure_storage(oid);
        } else if get_rel_relkind(oid) as u8 != RELKIND_PARTITIONED_TABLE
            || label::get(oid, 0, label::HYPERTABLE).is_none()
        {
            // The options of a hypertable are those of its future columnar chunks.
            options::forget(oid);
        }
        rewrites::note(oid);
    }
}
