//! Where each utility statement and each kind of object belongs: to the session, to one node, or to the cluster.
//!
//! A statement or kind that is missing here, such as one of a new PostgreSQL version, is refused on a cluster.

use crate::pg::catalog::label;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, Ref, c_string, child, nodes, object_names};
use crate::pg::pg_sys::{NodeTag, ObjectType, SecLabelStmt};
use crate::pg::server::database;
use crate::workers::EXTENSION;
use std::ffi::CStr;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// It changes no definition.
    Session,
    /// Deliberately local, because it concerns one server's files, credentials, replication or local tables.
    Node,
    /// It follows the relations that it names ([`super::named`]).
    Relation,
    /// It runs on all nodes.
    Cluster,
    /// The same, but version 0.3.0 ran it locally, so programs may repeat it with `run_on_nodes` ([`super::repeated`]).
    Repeatable,
    /// Other nodes get its result, without local tables ([`crate::cluster::ddl::replication`]). Programs may repeat it too.
    Publication,
    Refused,
}

enum Rule {
    Always(Scope),
    /// The scope is that of a kind of object.
    Of(ObjectType::Type),
    /// The same for the kind that the statement names.
    OfNamedKind,
}

#[rustfmt::skip]
fn rule(tag: NodeTag) -> Rule {
    use NodeTag::*;
    use ObjectType::*;
    use Rule::*;
    match tag {
        T_CallStmt | T_ClosePortalStmt | T_ConstraintsSetStmt | T_DeallocateStmt | T_DiscardStmt | T_DoStmt | T_ExecuteStmt
        | T_ExplainStmt | T_FetchStmt | T_ListenStmt | T_LoadStmt | T_NotifyStmt | T_PrepareStmt | T_TransactionStmt
        | T_UnlistenStmt | T_VariableSetStmt | T_VariableShowStmt => Always(Scope::Session),

        // Collation versions are those of the node's operating system. orochi.set_cluster_setting() is the cluster's ALTER SYSTEM.
        T_AlterCollationStmt | T_AlterDatabaseRefreshCollStmt | T_AlterSystemStmt | T_AlterTableMoveAllStmt | T_CheckPointStmt
        | T_CreatedbStmt | T_DropdbStmt => Always(Scope::Node),

        T_AlterPolicyStmt | T_AlterSeqStmt | T_AlterStatsStmt | T_CopyStmt | T_CreatePolicyStmt | T_CreateSeqStmt
        | T_CreateStatsStmt | T_CreateStmt | T_CreateTableAsStmt | T_CreateTrigStmt | T_DeclareCursorStmt | T_IndexStmt
        | T_ClusterStmt | T_LockStmt | T_ReindexStmt | T_RuleStmt | T_SecLabelStmt | T_TruncateStmt | T_VacuumStmt => Always(Scope::Relation),

        // A view stays local if it reads a local relation.
        T_ViewStmt => Always(Scope::Cluster),
        T_AlterExtensionStmt | T_AlterOperatorStmt => Always(Scope::Repeatable),

        T_AlterDatabaseSetStmt | T_AlterDatabaseStmt => Of(OBJECT_DATABASE),
        T_AlterDefaultPrivilegesStmt => Of(OBJECT_DEFACL),
        T_AlterDomainStmt | T_CreateDomainStmt => Of(OBJECT_DOMAIN),
        T_AlterEnumStmt | T_AlterTypeStmt | T_CompositeTypeStmt | T_CreateEnumStmt | T_CreateRangeStmt => Of(OBJECT_TYPE),
        T_AlterEventTrigStmt | T_CreateEventTrigStmt => Of(OBJECT_EVENT_TRIGGER),
        T_AlterFdwStmt | T_CreateFdwStmt => Of(OBJECT_FDW),
        T_AlterForeignServerStmt | T_CreateForeignServerStmt => Of(OBJECT_FOREIGN_SERVER),
        T_AlterFunctionStmt | T_CreateFunctionStmt => Of(OBJECT_ROUTINE),
        T_AlterOpFamilyStmt | T_CreateOpFamilyStmt => Of(OBJECT_OPFAMILY),
        T_AlterPublicationStmt | T_CreatePublicationStmt => Of(OBJECT_PUBLICATION),
        T_AlterRoleSetStmt | T_AlterRoleStmt | T_CreateRoleStmt | T_DropOwnedStmt | T_DropRoleStmt | T_GrantRoleStmt
        | T_ReassignOwnedStmt => Of(OBJECT_ROLE),
        T_AlterSubscriptionStmt | T_CreateSubscriptionStmt | T_DropSubscriptionStmt => Of(OBJECT_SUBSCRIPTION),
        T_AlterTSConfigurationStmt => Of(OBJECT_TSCONFIGURATION),
        T_AlterTSDictionaryStmt => Of(OBJECT_TSDICTIONARY),
        T_AlterTableSpaceOptionsStmt | T_CreateTableSpaceStmt | T_DropTableSpaceStmt => Of(OBJECT_TABLESPACE),
        T_AlterUserMappingStmt | T_CreateUserMappingStmt | T_DropUserMappingStmt => Of(OBJECT_USER_MAPPING),
        T_CreateAmStmt => Of(OBJECT_ACCESS_METHOD),
        T_CreateCastStmt => Of(OBJECT_CAST),
        T_CreateConversionStmt => Of(OBJECT_CONVERSION),
        T_CreateExtensionStmt => Of(OBJECT_EXTENSION),
        T_CreateForeignTableStmt | T_ImportForeignSchemaStmt => Of(OBJECT_FOREIGN_TABLE),
        T_CreateOpClassStmt => Of(OBJECT_OPCLASS),
        T_CreatePLangStmt => Of(OBJECT_LANGUAGE),
        T_CreateSchemaStmt => Of(OBJECT_SCHEMA),
        T_CreateTransformStmt => Of(OBJECT_TRANSFORM),
        T_RefreshMatViewStmt => Of(OBJECT_MATVIEW),

        T_AlterExtensionContentsStmt | T_AlterObjectDependsStmt | T_AlterObjectSchemaStmt | T_AlterOwnerStmt | T_AlterTableStmt
        | T_CommentStmt | T_DefineStmt | T_DropStmt | T_GrantStmt | T_RenameStmt => OfNamedKind,

        _ => Always(Scope::Refused),
    }
}

#[rustfmt::skip]
fn of_kind(kind: ObjectType::Type) -> Scope {
    use ObjectType::*;
    match kind {
        OBJECT_AGGREGATE | OBJECT_ATTRIBUTE | OBJECT_COLLATION | OBJECT_DEFACL | OBJECT_DOMAIN | OBJECT_DOMCONSTRAINT
        | OBJECT_EXTENSION | OBJECT_FUNCTION | OBJECT_OPERATOR | OBJECT_PROCEDURE | OBJECT_ROLE | OBJECT_ROUTINE
        | OBJECT_SCHEMA | OBJECT_TYPE => Scope::Cluster,

        OBJECT_ACCESS_METHOD | OBJECT_CAST | OBJECT_CONVERSION | OBJECT_DATABASE | OBJECT_FDW | OBJECT_LANGUAGE
        | OBJECT_OPCLASS | OBJECT_OPFAMILY | OBJECT_PARAMETER_ACL | OBJECT_TRANSFORM | OBJECT_TSCONFIGURATION
        | OBJECT_TSDICTIONARY | OBJECT_TSPARSER | OBJECT_TSTEMPLATE => Scope::Repeatable,

        OBJECT_COLUMN | OBJECT_INDEX | OBJECT_POLICY | OBJECT_RULE | OBJECT_SEQUENCE | OBJECT_STATISTIC_EXT
        | OBJECT_MATVIEW | OBJECT_TABCONSTRAINT | OBJECT_TABLE | OBJECT_TRIGGER | OBJECT_VIEW => Scope::Relation,

        OBJECT_PUBLICATION => Scope::Publication,
        // An event trigger on every node would fire once per node for propagated DDL.
        OBJECT_EVENT_TRIGGER | OBJECT_FOREIGN_SERVER | OBJECT_FOREIGN_TABLE | OBJECT_LARGEOBJECT
        | OBJECT_SUBSCRIPTION | OBJECT_TABLESPACE | OBJECT_USER_MAPPING => Scope::Node,

        _ => Scope::Refused,
    }
}

/// Whether such a statement can change a definition. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    !matches!(rule(tag), Rule::Always(Scope::Session))
}

pub fn of(statement: NodeRef) -> Scope {
    let kind = match rule(statement.tag()) {
        Rule::Always(_) if changes_own_extension(statement) => return Scope::Node,
        Rule::Always(_) if distributes_function(statement) => return Scope::Cluster,
        Rule::Always(_) if labels_shared_object(statement) => return Scope::Repeatable,
        Rule::Always(scope) => return scope,
        Rule::Of(kind) => kind,
        Rule::OfNamedKind => match object_names::kind(statement) {
            Some(kind) => kind,
            None => return Scope::Refused,
        },
    };
    match of_kind(kind) {
        _ if statement.as_grant().is_some_and(Ref::is_for_all_in_schema) => Scope::Cluster,
        _ if changes_own_extension(statement) => Scope::Node,
        _ if kind == ObjectType::OBJECT_DATABASE && !names_this_database(statement) => Scope::Node,
        Scope::Cluster
            if matches!(statement.tag(), NodeTag::T_AlterExtensionContentsStmt | NodeTag::T_AlterObjectDependsStmt) =>
        {
            Scope::Repeatable
        }
        scope => scope,
    }
}

fn distributes_function(statement: NodeRef) -> bool {
    matches!(statement.utility(), Utility::SecurityLabel(new) if c_string!(new.provider) == Some(label::FUNCTION))
}

/// Whether Orochi sets a provider's labels on each node by itself.
pub fn is_managed_label(new: Ref<SecLabelStmt>) -> bool {
    c_string!(new.provider)
        .is_some_and(|provider| provider.to_bytes().starts_with(b"orochi") && provider != label::ENUM)
}

/// Whether a statement sets a security label on an object of all nodes, other than a relation.
fn labels_shared_object(statement: NodeRef) -> bool {
    let Utility::SecurityLabel(new) = statement.utility() else { return false };
    let is_shared = match new.objtype {
        ObjectType::OBJECT_DATABASE => names_this_database(statement),
        kind => matches!(of_kind(kind), Scope::Cluster | Scope::Repeatable),
    };
    is_shared && !is_managed_label(new)
}

/// A rolling upgrade updates Orochi node by node.
fn changes_own_extension(statement: NodeRef) -> bool {
    match statement.utility() {
        Utility::AlterExtension(alter) => c_string!(alter.extname) == Some(EXTENSION),
        Utility::AlterExtensionContents(alter) => c_string!(alter.extname) == Some(EXTENSION),
        _ => false,
    }
}

/// Only the distributed database is shared.
fn names_this_database(statement: NodeRef) -> bool {
    let names = match statement.utility() {
        Utility::AlterDatabase(alter) => Vec::from_iter(c_string!(alter.dbname).map(CStr::to_owned)),
        Utility::AlterDatabaseSet(alter) => Vec::from_iter(c_string!(alter.dbname).map(CStr::to_owned)),
        Utility::Grant(grant) => nodes!(grant.objects).iter().filter_map(NodeRef::owned_string).collect(),
        Utility::AlterOwner(alter) => Vec::from_iter(child!(alter.object).and_then(NodeRef::owned_string)),
        Utility::Comment(comment) => Vec::from_iter(child!(comment.object).and_then(NodeRef::owned_string)),
        Utility::SecurityLabel(new) => Vec::from_iter(child!(new.object).and_then(NodeRef::owned_string)),
        _ => Vec::new(),
    };
    database::name(database::current())
        .is_some_and(|current| names.iter().any(|name| name.to_string_lossy() == current))
}
