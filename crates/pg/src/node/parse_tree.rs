//! Typed access to utility statements, and the relations that they name. Nothing is locked.

mod alter_table;
mod analysis;
mod options;
mod properties;
mod relation_names;
mod utility;

pub use alter_table::Subcommand;
pub use analysis::{analyze, analyze_and_rewrite, analyze_execute_argument, analyze_using_clause};
pub use options::new_option;
pub use relation_names::{creation_schema, relation_name, table_of_member, table_of_statistics};
pub use utility::Utility;

use crate::catalog::relations;
use crate::node::{NodeList, NodeRef, Ref, Tagged, child, children, nodes};
use crate::pg_sys::{self, NodeTag, Oid, RangeVar};
use std::ffi::{CStr, CString};

macro_rules! tagged {
    ($($node:ident: $tag:ident,)*) => {$(
        // SAFETY: the pairs of structure and tag are those of PostgreSQL's parsenodes.h and primnodes.h.
        unsafe impl Tagged for pg_sys::$node {
            const TAGS: &[NodeTag] = &[NodeTag::$tag];
        }
    )*};
}

tagged! {
    A_Const: T_A_Const,
    AccessPriv: T_AccessPriv,
    AlterDatabaseSetStmt: T_AlterDatabaseSetStmt,
    AlterDatabaseStmt: T_AlterDatabaseStmt,
    AlterDefaultPrivilegesStmt: T_AlterDefaultPrivilegesStmt,
    AlterDomainStmt: T_AlterDomainStmt,
    AlterEnumStmt: T_AlterEnumStmt,
    AlterExtensionContentsStmt: T_AlterExtensionContentsStmt,
    AlterExtensionStmt: T_AlterExtensionStmt,
    AlterFdwStmt: T_AlterFdwStmt,
    AlterFunctionStmt: T_AlterFunctionStmt,
    AlterObjectDependsStmt: T_AlterObjectDependsStmt,
    AlterObjectSchemaStmt: T_AlterObjectSchemaStmt,
    AlterOpFamilyStmt: T_AlterOpFamilyStmt,
    AlterOperatorStmt: T_AlterOperatorStmt,
    AlterOwnerStmt: T_AlterOwnerStmt,
    AlterPolicyStmt: T_AlterPolicyStmt,
    AlterPublicationStmt: T_AlterPublicationStmt,
    AlterRoleSetStmt: T_AlterRoleSetStmt,
    AlterRoleStmt: T_AlterRoleStmt,
    AlterSeqStmt: T_AlterSeqStmt,
    AlterStatsStmt: T_AlterStatsStmt,
    AlterTSConfigurationStmt: T_AlterTSConfigurationStmt,
    AlterTSDictionaryStmt: T_AlterTSDictionaryStmt,
    AlterTableCmd: T_AlterTableCmd,
    AlterTableStmt: T_AlterTableStmt,
    AlterTypeStmt: T_AlterTypeStmt,
    CallStmt: T_CallStmt,
    ClusterStmt: T_ClusterStmt,
    ColumnDef: T_ColumnDef,
    CommentStmt: T_CommentStmt,
    CompositeTypeStmt: T_CompositeTypeStmt,
    Constraint: T_Constraint,
    ConstraintsSetStmt: T_ConstraintsSetStmt,
    CopyStmt: T_CopyStmt,
    CreateConversionStmt: T_CreateConversionStmt,
    CreateDomainStmt: T_CreateDomainStmt,
    CreateEnumStmt: T_CreateEnumStmt,
    CreateExtensionStmt: T_CreateExtensionStmt,
    CreateFunctionStmt: T_CreateFunctionStmt,
    CreateOpClassStmt: T_CreateOpClassStmt,
    CreateOpFamilyStmt: T_CreateOpFamilyStmt,
    CreatePLangStmt: T_CreatePLangStmt,
    CreatePolicyStmt: T_CreatePolicyStmt,
    CreatePublicationStmt: T_CreatePublicationStmt,
    CreateRangeStmt: T_CreateRangeStmt,
    CreateSchemaStmt: T_CreateSchemaStmt,
    CreateSeqStmt: T_CreateSeqStmt,
    CreateStatsStmt: T_CreateStatsStmt,
    CreateStmt: T_CreateStmt,
    CreateSubscriptionStmt: T_CreateSubscriptionStmt,
    CreateTableAsStmt: T_CreateTableAsStmt,
    CreateTableSpaceStmt: T_CreateTableSpaceStmt,
    CreateTransformStmt: T_CreateTransformStmt,
    CreateTrigStmt: T_CreateTrigStmt,
    CreatedbStmt: T_CreatedbStmt,
    DeclareCursorStmt: T_DeclareCursorStmt,
    DefElem: T_DefElem,
    DefineStmt: T_DefineStmt,
    DiscardStmt: T_DiscardStmt,
    DropOwnedStmt: T_DropOwnedStmt,
    DropRoleStmt: T_DropRoleStmt,
    DropStmt: T_DropStmt,
    DropdbStmt: T_DropdbStmt,
    ExecuteStmt: T_ExecuteStmt,
    ExplainStmt: T_ExplainStmt,
    FunctionParameter: T_FunctionParameter,
    GrantRoleStmt: T_GrantRoleStmt,
    GrantStmt: T_GrantStmt,
    IndexStmt: T_IndexStmt,
    ListenStmt: T_ListenStmt,
    LockStmt: T_LockStmt,
    NotifyStmt: T_NotifyStmt,
    ObjectWithArgs: T_ObjectWithArgs,
    PartitionCmd: T_PartitionCmd,
    PrepareStmt: T_PrepareStmt,
    PublicationObjSpec: T_PublicationObjSpec,
    RangeVar: T_RangeVar,
    RawStmt: T_RawStmt,
    ReassignOwnedStmt: T_ReassignOwnedStmt,
    RefreshMatViewStmt: T_RefreshMatViewStmt,
    ReindexStmt: T_ReindexStmt,
    RenameStmt: T_RenameStmt,
    ResTarget: T_ResTarget,
    RoleSpec: T_RoleSpec,
    RuleStmt: T_RuleStmt,
    SecLabelStmt: T_SecLabelStmt,
    SelectStmt: T_SelectStmt,
    String: T_String,
    SupportRequestSimplify: T_SupportRequestSimplify,
    TransactionStmt: T_TransactionStmt,
    TruncateStmt: T_TruncateStmt,
    TypeCast: T_TypeCast,
    TypeName: T_TypeName,
    UnlistenStmt: T_UnlistenStmt,
    VacuumRelation: T_VacuumRelation,
    VacuumStmt: T_VacuumStmt,
    VariableSetStmt: T_VariableSetStmt,
    VariableShowStmt: T_VariableShowStmt,
    ViewStmt: T_ViewStmt,
}

/// The raw parse tree of a text that is exactly one statement.
pub fn single_statement(text: &str) -> Option<NodeRef> {
    let statement = parse(&CString::new(text).ok()?).only()?.cast::<pg_sys::RawStmt>()?;
    child!(statement.stmt)
}

/// The `RawStmt` nodes of a text.
fn parse(text: &CStr) -> NodeList {
    // SAFETY: the parser returns a list of nodes in the current memory context, which do not point into the text.
    unsafe { NodeList::new(pg_sys::pg_parse_query(text.as_ptr())) }
}

/// The raw parse tree of an expression.
pub fn expression(text: &str) -> Option<NodeRef> {
    let select = single_statement(&format!("SELECT {text}"))?.cast::<pg_sys::SelectStmt>()?;
    let target = nodes!(select.targetList).only()?.cast::<pg_sys::ResTarget>()?;
    child!(target.val)
}

/// `None` if there is no such relation.
pub fn relation(name: Option<Ref<RangeVar>>) -> Option<Oid> {
    // SAFETY: a catalog lookup by a well-formed name.
    let found = unsafe {
        pg_sys::RangeVarGetRelidExtended(
            name?.raw(),
            pg_sys::NoLock as _,
            pg_sys::RVROption::RVR_MISSING_OK,
            None,
            std::ptr::null_mut(),
        )
    };
    (found != pg_sys::InvalidOid).then_some(found)
}

/// The relation with this name in the schema where CREATE would put it.
pub fn relation_to_create(name: Ref<RangeVar>) -> Option<Oid> {
    // SAFETY: catalog lookups by a well-formed name.
    let found = unsafe { pg_sys::get_relname_relid(name.relname, pg_sys::RangeVarGetCreationNamespace(name.raw())) };
    (found != pg_sys::InvalidOid).then_some(found)
}

/// The name of that schema.
pub fn schema_to_create_in(name: Ref<RangeVar>) -> String {
    // SAFETY: the first call returns an existing schema, whose name the second copies.
    let schema = unsafe { pg_sys::get_namespace_name(pg_sys::RangeVarGetCreationNamespace(name.raw())).as_ref() };
    // SAFETY: the copy is terminated.
    schema.map(|first| unsafe { std::ffi::CStr::from_ptr(first) }.to_string_lossy().into_owned()).unwrap_or_default()
}

/// The relation that the strings of a qualified name refer to.
pub fn qualified_relation(names: Vec<NodeRef>) -> Option<Oid> {
    let is_name = (1..=3).contains(&names.len()) && names.iter().all(|name| name.tag() == NodeTag::T_String);
    // SAFETY: the list has one to three strings.
    is_name.then(|| relation(unsafe { Ref::new(pg_sys::makeRangeVarFromNameList(crate::node::list_of(names))) }))?
}

/// The qualified name of a relation; `None` if it is gone.
pub fn range_var(relation: Oid) -> Option<Ref<RangeVar>> {
    let class = relations::class(relation)?;
    // SAFETY: both names are terminated copies.
    unsafe {
        let schema = pg_sys::get_namespace_name(class.relnamespace);
        Ref::new(pg_sys::makeRangeVar(schema, pg_sys::pstrdup(class.relname.data.as_ptr()), -1))
    }
}

/// The relations of a DROP TABLE, VIEW or MATERIALIZED VIEW.
pub fn dropped(statement: Ref<pg_sys::DropStmt>) -> impl Iterator<Item = Oid> {
    children!(statement.objects).into_iter().filter_map(|name| qualified_relation(name.list_members()))
}

/// A string field of a parse tree.
#[macro_export]
macro_rules! string {
    ($parent:ident.$field:ident) => {
        $crate::node::field!($parent.$field).map(|first| {
            // SAFETY: the strings of a well-formed node are terminated.
            #[allow(unused_unsafe)]
            unsafe { std::ffi::CStr::from_ptr(first.raw()) }.to_string_lossy().into_owned()
        })
    };
}
pub use string;
