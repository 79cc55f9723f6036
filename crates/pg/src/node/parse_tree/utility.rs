//! Utility statements as an enum, so that `match` checks the tag and downcasts in one step.

use crate::node::{NodeRef, Ref};
use crate::pg_sys::{self, NodeTag};

macro_rules! statements {
    ($($variant:ident($node:ident): $tag:ident,)*) => {
        #[derive(Clone, Copy)]
        #[allow(dead_code, reason = "some statements are only recognized, and their fields are never read")]
        pub enum Utility {
            $($variant(Ref<pg_sys::$node>),)*
            Other,
        }

        impl NodeRef {
            /// Raises nothing. Inlined, so that a `match` on the result compiles to one on the tag.
            #[inline(always)]
            pub fn utility(self) -> Utility {
                // SAFETY: each tag is listed with its structure, or with the one that its structure starts with.
                unsafe {
                    match self.tag() {
                        $(NodeTag::$tag => Utility::$variant(Ref::of(self.raw())),)*
                        _ => Utility::Other,
                    }
                }
            }
        }
    };
}

statements! {
    AlterDatabase(AlterDatabaseStmt): T_AlterDatabaseStmt,
    AlterDatabaseSet(AlterDatabaseSetStmt): T_AlterDatabaseSetStmt,
    AlterDefaultPrivileges(AlterDefaultPrivilegesStmt): T_AlterDefaultPrivilegesStmt,
    AlterExtension(AlterExtensionStmt): T_AlterExtensionStmt,
    AlterExtensionContents(AlterExtensionContentsStmt): T_AlterExtensionContentsStmt,
    AlterObjectDepends(AlterObjectDependsStmt): T_AlterObjectDependsStmt,
    AlterObjectSchema(AlterObjectSchemaStmt): T_AlterObjectSchemaStmt,
    AlterOwner(AlterOwnerStmt): T_AlterOwnerStmt,
    AlterPolicy(AlterPolicyStmt): T_AlterPolicyStmt,
    AlterRoleSet(AlterRoleSetStmt): T_AlterRoleSetStmt,
    AlterSequence(AlterSeqStmt): T_AlterSeqStmt,
    AlterStatistics(AlterStatsStmt): T_AlterStatsStmt,
    AlterTable(AlterTableStmt): T_AlterTableStmt,
    Call(CallStmt): T_CallStmt,
    Cluster(ClusterStmt): T_ClusterStmt,
    Comment(CommentStmt): T_CommentStmt,
    Copy(CopyStmt): T_CopyStmt,
    CreateCompositeType(CompositeTypeStmt): T_CompositeTypeStmt,
    CreateConversion(CreateConversionStmt): T_CreateConversionStmt,
    CreateDatabase(CreatedbStmt): T_CreatedbStmt,
    CreateDomain(CreateDomainStmt): T_CreateDomainStmt,
    CreateEnum(CreateEnumStmt): T_CreateEnumStmt,
    CreateExtension(CreateExtensionStmt): T_CreateExtensionStmt,
    CreateForeignTable(CreateStmt): T_CreateForeignTableStmt,
    CreateFunction(CreateFunctionStmt): T_CreateFunctionStmt,
    CreateIndex(IndexStmt): T_IndexStmt,
    CreateOpClass(CreateOpClassStmt): T_CreateOpClassStmt,
    CreateOpFamily(CreateOpFamilyStmt): T_CreateOpFamilyStmt,
    CreatePolicy(CreatePolicyStmt): T_CreatePolicyStmt,
    CreateRange(CreateRangeStmt): T_CreateRangeStmt,
    CreateRule(RuleStmt): T_RuleStmt,
    CreateSchema(CreateSchemaStmt): T_CreateSchemaStmt,
    CreateSequence(CreateSeqStmt): T_CreateSeqStmt,
    CreateStatistics(CreateStatsStmt): T_CreateStatsStmt,
    CreateTable(CreateStmt): T_CreateStmt,
    CreateTableAs(CreateTableAsStmt): T_CreateTableAsStmt,
    CreateTrigger(CreateTrigStmt): T_CreateTrigStmt,
    CreateView(ViewStmt): T_ViewStmt,
    DeclareCursor(DeclareCursorStmt): T_DeclareCursorStmt,
    Define(DefineStmt): T_DefineStmt,
    Discard(DiscardStmt): T_DiscardStmt,
    Drop(DropStmt): T_DropStmt,
    DropDatabase(DropdbStmt): T_DropdbStmt,
    DropOwned(DropOwnedStmt): T_DropOwnedStmt,
    DropRole(DropRoleStmt): T_DropRoleStmt,
    Execute(ExecuteStmt): T_ExecuteStmt,
    Explain(ExplainStmt): T_ExplainStmt,
    Grant(GrantStmt): T_GrantStmt,
    GrantRole(GrantRoleStmt): T_GrantRoleStmt,
    Listen(ListenStmt): T_ListenStmt,
    Lock(LockStmt): T_LockStmt,
    Notify(NotifyStmt): T_NotifyStmt,
    Prepare(PrepareStmt): T_PrepareStmt,
    ReassignOwned(ReassignOwnedStmt): T_ReassignOwnedStmt,
    Refresh(RefreshMatViewStmt): T_RefreshMatViewStmt,
    Reindex(ReindexStmt): T_ReindexStmt,
    Rename(RenameStmt): T_RenameStmt,
    SecurityLabel(SecLabelStmt): T_SecLabelStmt,
    Set(VariableSetStmt): T_VariableSetStmt,
    SetConstraints(ConstraintsSetStmt): T_ConstraintsSetStmt,
    Show(VariableShowStmt): T_VariableShowStmt,
    Transaction(TransactionStmt): T_TransactionStmt,
    Truncate(TruncateStmt): T_TruncateStmt,
    Unlisten(UnlistenStmt): T_UnlistenStmt,
    Vacuum(VacuumStmt): T_VacuumStmt,
}
