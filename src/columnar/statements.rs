//! Utility statements that need special handling for columnar tables.

use super::{am, options, rewrites, storage};
use crate::pg::catalog::label;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::*;
use crate::pg::{OpenRel, compat};

/// Refuses to publish columnar tables: their changes are not decoded.
///
/// # Safety
/// `node` must be a CREATE or ALTER PUBLICATION statement.
pub unsafe fn check_publication(node: *mut Node) {
    // SAFETY: the caller's promise; lists hold what the grammar puts there.
    unsafe {
        let (objects, dropping) = if (*node).type_ == NodeTag::T_CreatePublicationStmt {
            ((*node.cast::<CreatePublicationStmt>()).pubobjects, false)
        } else {
            let alter = &*node.cast::<AlterPublicationStmt>();
            (alter.pubobjects, alter.action == AlterPublicationAction::AP_DropObjects)
        };
        if dropping {
            return;
        }
        for object in compat::pointers::<PublicationObjSpec>(objects) {
            if (*object).pubtable.is_null() {
                continue;
            }
            let relation = (*(*object).pubtable).relation;
            let oid = RangeVarGetRelidExtended(
                relation,
                NoLock as i32,
                RVROption::RVR_MISSING_OK,
                None,
                std::ptr::null_mut(),
            );
            if oid != InvalidOid && is_columnar_table(oid) {
                let table = OpenRel::table(oid, AccessShareLock);
                OrochiError::Unsupported {
                    what: format!("cannot add columnar table \"{}\" to a publication", table.rel().name()),
                    hint: Some("Columnar tables do not support logical decoding. Publish a heap table instead."),
                }
                .raise();
            }
        }
    }
}

fn is_columnar_table(oid: Oid) -> bool {
    // SAFETY: opened and closed here; relations of other kinds have no table access method.
    unsafe {
        let relation = try_relation_open(oid, AccessShareLock as LOCKMODE);
        if relation.is_null() {
            return false;
        }
        let columnar = am::is_columnar(relation);
        relation_close(relation, NoLock as LOCKMODE);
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
            NoLock as i32,
            RVROption::RVR_MISSING_OK,
            None,
            std::ptr::null_mut(),
        );
        if oid == InvalidOid {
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
