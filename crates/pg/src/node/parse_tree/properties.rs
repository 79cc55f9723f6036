//! Properties of utility statements and their clauses. The predicates raise nothing, so unguarded hooks can call them.

use crate::OidExt;
use crate::node::{NodeRef, Ref, c_string, nodes};
use crate::pg_sys::{
    self, ConstrType, DropBehavior, GrantTargetType, ObjectType, Oid, RoleSpecType, TransactionStmtKind,
    VariableSetKind,
};
use std::ffi::CStr;

/// Methods that test a field for some constants.
macro_rules! predicates {
    ($($node:ident.$field:ident: $kind:ident { $($name:ident: $($constant:ident)|+),* })*) => {$(
        impl Ref<pg_sys::$node> {$(
            #[inline]
            pub fn $name(self) -> bool {
                matches!(self.$field, $($kind::$constant)|+)
            }
        )*}
    )*};
}

predicates! {
    Constraint.contype: ConstrType {
        is_default: CONSTR_DEFAULT, is_foreign_key: CONSTR_FOREIGN, is_identity: CONSTR_IDENTITY,
        has_index: CONSTR_PRIMARY | CONSTR_UNIQUE | CONSTR_EXCLUSION
    }
    DropStmt.behavior: DropBehavior { cascades: DROP_CASCADE }
    DropStmt.removeType: ObjectType {
        is_for_tables: OBJECT_TABLE, is_for_materialized_views: OBJECT_MATVIEW, is_for_schemas: OBJECT_SCHEMA,
        is_for_extensions: OBJECT_EXTENSION
    }
    GrantStmt.targtype: GrantTargetType { is_for_all_in_schema: ACL_TARGET_ALL_IN_SCHEMA }
    RenameStmt.renameType: ObjectType { is_for_column: OBJECT_COLUMN, is_for_database: OBJECT_DATABASE }
    RoleSpec.roletype: RoleSpecType { is_public: ROLESPEC_PUBLIC }
    TransactionStmt.kind: TransactionStmtKind {
        is_begin: TRANS_STMT_BEGIN | TRANS_STMT_START, is_savepoint: TRANS_STMT_SAVEPOINT,
        is_two_phase: TRANS_STMT_PREPARE | TRANS_STMT_COMMIT_PREPARED | TRANS_STMT_ROLLBACK_PREPARED
    }
    TruncateStmt.behavior: DropBehavior { cascades: DROP_CASCADE }
    VariableSetStmt.kind: VariableSetKind { is_from_current: VAR_SET_CURRENT }
}

/// Downcasts to a single kind.
macro_rules! downcasts {
    ($($name:ident: $node:ident,)*) => {$(
        #[inline]
        pub fn $name(self) -> Option<Ref<pg_sys::$node>> {
            self.cast()
        }
    )*};
}

impl NodeRef {
    downcasts! {
        as_alter_table: AlterTableStmt,
        as_copy: CopyStmt,
        as_create_index: IndexStmt,
        as_drop: DropStmt,
        as_grant: GrantStmt,
        as_set: VariableSetStmt,
        as_transaction: TransactionStmt,
    }
}

impl Ref<pg_sys::VariableSetStmt> {
    /// Whether it is SET TRANSACTION SNAPSHOT.
    #[inline]
    pub fn imports_snapshot(self) -> bool {
        // SAFETY: the grammar gives each VAR_SET_MULTI statement a name.
        self.kind == VariableSetKind::VAR_SET_MULTI && unsafe { CStr::from_ptr(self.name) } == c"TRANSACTION SNAPSHOT"
    }
}

impl Ref<pg_sys::GrantStmt> {
    /// Whether its objects are the names of tables, views or sequences.
    pub fn names_relations(self) -> bool {
        [ObjectType::OBJECT_TABLE, ObjectType::OBJECT_SEQUENCE].contains(&self.objtype)
            && self.targtype == GrantTargetType::ACL_TARGET_OBJECT
    }
}

impl Ref<pg_sys::ColumnDef> {
    /// Lives as long as the parse tree.
    pub fn name(&self) -> &CStr {
        c_string!(self.colname).unwrap_or_default()
    }

    pub fn constraints(self) -> impl Iterator<Item = Ref<pg_sys::Constraint>> {
        nodes!(self.constraints).items()
    }
}

impl Ref<pg_sys::RoleSpec> {
    /// `None` for a missing role. Raises an error for PUBLIC.
    pub fn role(self) -> Option<Oid> {
        // SAFETY: only reads the handle's role specification.
        unsafe { pg_sys::get_rolespec_oid(self.raw(), true) }.valid()
    }

    /// Raises an error for a missing role.
    pub fn role_name(self) -> String {
        // SAFETY: reads the handle's role specification, and returns a C string or raises an error.
        unsafe { CStr::from_ptr(pg_sys::get_rolespec_name(self.raw())) }.to_string_lossy().into_owned()
    }
}
