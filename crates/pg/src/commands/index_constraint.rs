//! The steps of ADD PRIMARY KEY and ADD UNIQUE ... USING INDEX.

use crate::catalog::{lookup, names};
use crate::ffi::externs::guarded;
use crate::node::{Ref, c_string, child};
use crate::pg_sys::{self, AlterTableStmt, AlterTableType, AttrNumber, IndexInfo, IndexStmt, List, Oid};
use crate::{LockMode, OpenRel, server};
use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

guarded! {
    /// Links a partition's constraint to its parent's (catalog/pg_constraint.h).
    fn ConstraintSetParentConstraint(child: Oid, parent: Oid, child_table: Oid);
    /// Parse analysis of ALTER TABLE (parser/parse_utilcmd.h).
    fn transformAlterTableStmt(
        table: Oid,
        statement: *mut AlterTableStmt,
        text: *const c_char,
        before: *mut *mut List,
        after: *mut *mut List,
    ) -> *mut AlterTableStmt;
}

/// Invariant: parse analysis has verified that the index can back the constraint.
pub struct IndexConstraint(Ref<IndexStmt>);

// PRIVATE: [catalog] Repeats the steps of ADD CONSTRAINT ... USING INDEX for a partitioned index and its partitions.
// Check: `ATExecAddIndexConstraint`, `ConstraintSetParentConstraint`.
impl IndexConstraint {
    /// The constraints that a statement adds to a locked table. Modifies the statement.
    pub fn analyze(table: Oid, statement: Ref<AlterTableStmt>, text: &CStr) -> Vec<Self> {
        // SAFETY: the statement comes from a handle, the output pointers refer to temporaries, and the result is well-formed.
        let analyzed = unsafe {
            Ref::of(transformAlterTableStmt(table, statement.raw(), text.as_ptr(), &mut null_mut(), &mut null_mut()))
        };
        let commands = analyzed.commands().filter(|command| command.subtype == AlterTableType::AT_AddIndexConstraint);
        commands.filter_map(|command| child!(command.def)?.cast()).map(Self).collect()
    }

    pub fn index(&self) -> Oid {
        self.0.indexOid
    }

    /// If this is a primary key, calls `set_not_null` for each key column, and then checks that the table can have it.
    pub fn prepare_primary_key(&self, table: Oid, set_not_null: impl FnMut(AttrNumber)) {
        if !self.0.primary {
            return;
        }
        let info = describe(self.index(), LockMode::AccessExclusive);
        info.ii_IndexAttrNumbers.into_iter().take(info.ii_NumIndexKeyAttrs as usize).for_each(set_not_null);
        let table = OpenRel::table(table, LockMode::AccessExclusive);
        // SAFETY: the table is open, and both nodes come from handles.
        unsafe { pg_sys::index_check_primary_key(table.rel().raw(), info.raw(), true, self.0.raw()) };
    }

    /// Gives the index the constraint's name, if the statement has one.
    pub fn rename_index(&self) {
        let key = self.0;
        if let Some(name) = c_string!(key.idxname)
            && names::relation(self.index()).as_deref() != Some(name)
        {
            // SAFETY: `name` is a C string, and PostgreSQL locks the index.
            unsafe { pg_sys::RenameRelationInternal(self.index(), name.as_ptr(), false, true) };
            server::next_command();
        }
    }

    /// Creates the constraint for the index or one of its partitions, which must be locked, as must its table.
    pub fn create(&self, index: Oid, parent: Option<Oid>) -> Oid {
        let key = self.0;
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = pg_sys::INDEX_CONSTR_CREATE_UPDATE_INDEX
            | pg_sys::INDEX_CONSTR_CREATE_REMOVE_OLD_DEPS
            | flag(key.primary, pg_sys::INDEX_CONSTR_CREATE_MARK_AS_PRIMARY)
            | flag(key.deferrable, pg_sys::INDEX_CONSTR_CREATE_DEFERRABLE)
            | flag(key.initdeferred, pg_sys::INDEX_CONSTR_CREATE_INIT_DEFERRED);
        let kind = if key.primary { b'p' } else { b'u' };
        let open = OpenRel::table(lookup::index_table(index).unwrap_or_default(), LockMode::NoLock);
        let (table, info) = (open.rel(), describe(index, LockMode::NoLock));
        let name = names::relation(index).unwrap_or_default();
        // SAFETY: the table is open, and the name and the description are those of its index.
        let constraint = unsafe {
            pg_sys::index_constraint_create(
                table.raw(),
                index,
                Oid::INVALID,
                info.raw(),
                name.as_ptr(),
                kind as _,
                flags as _,
                false,
                false,
            )
        };
        server::next_command();
        if let Some(parent) = parent {
            // SAFETY: updates the catalog by OIDs, and the new constraint has no parent yet.
            unsafe { ConstraintSetParentConstraint(constraint.objectId, parent, table.oid()) };
        }
        table.invalidate();
        server::next_command();
        constraint.objectId
    }
}

fn describe(index: Oid, lock: LockMode) -> Ref<IndexInfo> {
    // SAFETY: the index is open during the call, and the result is allocated in the current memory context.
    unsafe { Ref::of(pg_sys::BuildIndexInfo(OpenRel::index(index, lock).rel().raw())) }
}
