//! Changes to a partitioned index that PostgreSQL implements only for ordinary indexes.

use crate::pg::compat::pointers;
use crate::pg::partition::{self, ddl, stand_in};
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, AlterTableCmd, AlterTableType, Oid};
use crate::pg::{LockMode, OidExt, OpenRel};
use std::collections::HashMap;
use std::ffi::{CStr, c_char};
use std::ptr::{null, null_mut};

// From catalog/pg_constraint.h and parser/parse_utilcmd.h.
unsafe extern "C-unwind" {
    fn ConstraintSetParentConstraint(child: Oid, parent: Oid, child_table: Oid);
    fn transformAlterTableStmt(
        table: Oid,
        statement: *mut pg_sys::AlterTableStmt,
        text: *const c_char,
        before: *mut *mut pg_sys::List,
        after: *mut *mut pg_sys::List,
    ) -> *mut pg_sys::AlterTableStmt;
}

/// Executes ADD PRIMARY KEY or ADD UNIQUE ... USING INDEX for a partitioned table and its partitions.
///
/// # Safety
/// `statement` must be a private copy with that one command, parsed from `text`. The current user must own the table.
pub unsafe fn add_constraint(table: Oid, statement: *mut pg_sys::AlterTableStmt, text: *const c_char) {
    let lock = LockMode::AccessExclusive;
    partition::family(table, lock);
    // SAFETY: all relations are locked. Parse analysis verifies that the index can back the constraint, and describes it as an `IndexStmt`.
    unsafe {
        pg_sys::CheckTableNotInUse(OpenRel::table(table, lock).rel().raw(), c"ALTER TABLE".as_ptr());
        let analyzed =
            pg_guard_ffi_boundary(|| transformAlterTableStmt(table, statement, text, &mut null_mut(), &mut null_mut()));
        for command in pointers::<AlterTableCmd>((*analyzed).cmds) {
            if (*command).subtype != AlterTableType::AT_AddIndexConstraint {
                continue;
            }
            let key = (*command).def.cast::<pg_sys::IndexStmt>();
            let root = (*key).indexOid;
            if (*key).primary {
                let info = pg_sys::BuildIndexInfo(OpenRel::index(root, lock).rel().raw());
                for column in (*info).ii_IndexAttrNumbers.into_iter().take((*info).ii_NumIndexKeyAttrs as usize) {
                    let open = OpenRel::table(table, lock);
                    let not_null = format!(
                        "ALTER TABLE {} ALTER {} SET NOT NULL",
                        open.rel().sql_name(),
                        open.rel().sql_column(column)
                    );
                    drop(open);
                    ddl::execute(&not_null);
                }
                pg_sys::index_check_primary_key(OpenRel::table(table, lock).rel().raw(), info, true, key);
            }
            if !(*key).idxname.is_null() && CStr::from_ptr((*key).idxname) != CStr::from_ptr(pg_sys::get_rel_name(root))
            {
                pg_sys::RenameRelationInternal(root, (*key).idxname, false, true);
                pg_sys::CommandCounterIncrement();
            }
            let mut constraints = HashMap::new();
            // Parents come before their partitions.
            for index in partition::family(root, lock) {
                let parent = (index != root).then(|| constraints.get(&partition::parent(index)).copied()).flatten();
                constraints.insert(index, create_constraint(index, parent, &*key));
            }
        }
    }
}

/// Creates the constraint of one index, which is locked, as is its table.
fn create_constraint(index: Oid, parent: Option<Oid>, key: &pg_sys::IndexStmt) -> Oid {
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let flags = pg_sys::INDEX_CONSTR_CREATE_UPDATE_INDEX
        | pg_sys::INDEX_CONSTR_CREATE_REMOVE_OLD_DEPS
        | flag(key.primary, pg_sys::INDEX_CONSTR_CREATE_MARK_AS_PRIMARY)
        | flag(key.deferrable, pg_sys::INDEX_CONSTR_CREATE_DEFERRABLE)
        | flag(key.initdeferred, pg_sys::INDEX_CONSTR_CREATE_INIT_DEFERRED);
    let kind = if key.primary { b'p' } else { b'u' };
    // SAFETY: the table stays open, and the name and description are those of its index.
    unsafe {
        let table = OpenRel::table(pg_sys::IndexGetRelation(index, false), LockMode::NoLock);
        let info = pg_sys::BuildIndexInfo(OpenRel::index(index, LockMode::NoLock).rel().raw());
        let (name, parent) = (pg_sys::get_rel_name(index), parent.unwrap_or_default());
        let constraint = pg_sys::index_constraint_create(
            table.rel().raw(),
            index,
            pg_sys::InvalidOid,
            info,
            name,
            kind as _,
            flags as _,
            false,
            false,
        )
        .objectId;
        pg_sys::CommandCounterIncrement();
        if parent.is_valid() {
            let table = table.rel().oid();
            pg_guard_ffi_boundary(|| ConstraintSetParentConstraint(constraint, parent, table));
        }
        table.rel().invalidate();
        pg_sys::CommandCounterIncrement();
        constraint
    }
}

/// Executes SET or RESET of storage parameters for the partitioned index itself, from which new partitions and dumps take them.
///
/// # Safety
/// `command` must be one of these two. The current user must own the index.
pub unsafe fn set_parameters(index: Oid, command: &AlterTableCmd) {
    let open = OpenRel::index(index, LockMode::AccessExclusive);
    let (cache, mut column) = (pg_sys::SysCacheIdentifier::RELOID as i32, [pg_sys::Anum_pg_class_reloptions as i32]);
    // SAFETY: the lock keeps the catalog row in place. A null datum stands for no parameters, and the access method validates the new ones.
    unsafe {
        let row = stand_in::entry(cache, index, 0);
        let old = pg_sys::SysCacheGetAttr(cache, row, column[0] as i16, &mut false);
        let is_reset = command.subtype == AlterTableType::AT_ResetRelOptions;
        let mut new = [pg_sys::transformRelOptions(old, command.def.cast(), null(), null_mut(), false, is_reset)];
        pg_sys::index_reloptions((*(*open.rel().raw()).rd_indam).amoptions, new[0], true);
        let catalog = OpenRel::table(pg_sys::RelationRelationId, LockMode::RowExclusive);
        let mut is_null = [new[0].is_null()];
        let changed = pg_sys::heap_modify_tuple_by_cols(
            row,
            catalog.rel().desc(),
            1,
            column.as_mut_ptr(),
            new.as_mut_ptr(),
            is_null.as_mut_ptr(),
        );
        pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &raw mut (*row).t_self, changed);
        pg_sys::CommandCounterIncrement();
    }
}
