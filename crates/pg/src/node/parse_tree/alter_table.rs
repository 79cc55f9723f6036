//! ALTER TABLE and its subcommands.

use crate::LockMode;
use crate::compat::alter_table::subtypes::*;
use crate::node::{NodeList, NodeRef, Ref, c_string, child, nodes, set};
use crate::pg_sys::{self, AlterTableCmd, AlterTableStmt, ColumnDef, Constraint, Oid, PartitionCmd, RangeVar};
use std::ffi::CStr;

/// The kind of a subcommand, with its definition.
#[derive(Clone, Copy)]
pub enum Subcommand {
    AddColumn(Ref<ColumnDef>),
    AddConstraint(Ref<Constraint>),
    AlterColumnType(Ref<ColumnDef>),
    AttachPartition(Ref<PartitionCmd>),
    DetachPartition(Ref<PartitionCmd>),
    DropColumn,
    DropConstraint,
    Inherit(Ref<RangeVar>),
    NoInherit(Ref<RangeVar>),
    ResetParameters(NodeList),
    SetExpression,
    SetIdentity(NodeList),
    SetParameters(NodeList),
    SetTablespace,
    ValidateConstraint,
    Other,
}

impl Ref<AlterTableCmd> {
    #[allow(non_upper_case_globals, reason = "PostgreSQL's names")]
    pub fn kind(self) -> Subcommand {
        use Subcommand::*;
        let definition = child!(self.def);
        let options = || definition.map(NodeRef::as_list).unwrap_or_default();
        match self.subtype {
            AT_AddColumn => definition.and_then(NodeRef::cast).map_or(Other, AddColumn),
            AT_AddConstraint => definition.and_then(NodeRef::cast).map_or(Other, AddConstraint),
            AT_AlterColumnType => definition.and_then(NodeRef::cast).map_or(Other, AlterColumnType),
            AT_AttachPartition => definition.and_then(NodeRef::cast).map_or(Other, AttachPartition),
            AT_DetachPartition => definition.and_then(NodeRef::cast).map_or(Other, DetachPartition),
            AT_AddInherit => definition.and_then(NodeRef::cast).map_or(Other, Inherit),
            AT_DropInherit => definition.and_then(NodeRef::cast).map_or(Other, NoInherit),

            AT_ResetRelOptions => ResetParameters(options()),
            AT_SetRelOptions => SetParameters(options()),
            AT_SetIdentity => SetIdentity(options()),
            AT_DropColumn => DropColumn,
            AT_DropConstraint => DropConstraint,
            AT_SetExpression => SetExpression,
            AT_SetTableSpace => SetTablespace,
            AT_ValidateConstraint => ValidateConstraint,
            _ => Other,
        }
    }

    /// The column or constraint that it names, or an empty string. Lives as long as the parse tree.
    pub fn name(&self) -> &CStr {
        c_string!(self.name).unwrap_or_default()
    }
}

impl Ref<AlterTableStmt> {
    pub fn commands(self) -> impl Iterator<Item = Ref<AlterTableCmd>> {
        nodes!(self.cmds).items()
    }

    /// A deep copy with other subcommands. Without any, it still fires event triggers.
    pub fn with_commands(self, commands: impl IntoIterator<Item = Ref<AlterTableCmd>>) -> Self {
        let statement = self.shallow_copy();
        set!(statement, cmds = NodeList::of(commands));
        statement.copy()
    }

    /// False for ALTER INDEX, ALTER VIEW and the other statements that share this node.
    pub fn is_for_table(self) -> bool {
        self.objtype == pg_sys::ObjectType::OBJECT_TABLE
    }

    /// The lock that the statement takes.
    pub fn lock_mode(self) -> LockMode {
        // SAFETY: the list is checked to hold subcommands, which are only read.
        LockMode::from_raw(unsafe { pg_sys::AlterTableGetLockLevel(nodes!(self.cmds).raw_of::<AlterTableCmd>()) })
    }

    /// Checks and locks the relation as the statement would. Invalid if IF EXISTS finds none.
    pub fn lock_relation(self, mode: LockMode) -> Oid {
        // SAFETY: only reads the handle's statement.
        unsafe { pg_sys::AlterTableLookupRelation(self.raw(), mode.raw()) }
    }
}
