//! DDL propagation for schemas, types, functions, views, roles and privileges.

use super::ddl_propagation::{AllNodes, ask};
use super::named::{self, Named};
use super::views::Reads;
use super::{column_types, schema_sync, table_ddl};
use crate::cluster::map;
use crate::cluster::settings;
use crate::cluster::transaction::ddl_lock;
use crate::pg::catalog::label;
use crate::pg::error::done;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Node, NodeTag, ObjectType, Oid, RangeVar};
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use pgrx::prelude::*;
use std::ffi::CString;

/// A statement that the other nodes have yet to execute.
pub struct Definition {
    text: String,
    search_path: String,
    /// Tables of the cluster that may be gone or changed afterwards, with their names.
    tables: Vec<(Oid, String)>,
    /// Tables whose column types are supported, and may change with a composite type.
    retyped: Vec<Oid>,
    /// The view that it makes: who needs it depends on what it reads.
    view: Option<*mut RangeVar>,
}

/// What all nodes have, of the kinds of objects that have no rows.
const KINDS: [ObjectType::Type; 13] = {
    use ObjectType::*;
    [
        OBJECT_SCHEMA,
        OBJECT_TYPE,
        OBJECT_ATTRIBUTE,
        OBJECT_DOMAIN,
        OBJECT_DOMCONSTRAINT,
        OBJECT_FUNCTION,
        OBJECT_PROCEDURE,
        OBJECT_ROUTINE,
        OBJECT_AGGREGATE,
        OBJECT_OPERATOR,
        OBJECT_COLLATION,
        OBJECT_EXTENSION,
        OBJECT_ROLE,
    ]
};

/// Whether a statement may be for all nodes though it names no table of theirs. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(
        tag,
        T_CreateSchemaStmt
            | T_CreateEnumStmt
            | T_CompositeTypeStmt
            | T_CreateRangeStmt
            | T_CreateDomainStmt
            | T_AlterEnumStmt
            | T_AlterDomainStmt
            | T_AlterTypeStmt
            | T_CreateFunctionStmt
            | T_AlterFunctionStmt
            | T_DefineStmt
            | T_CreateExtensionStmt
            | T_ViewStmt
            | T_AlterOwnerStmt
            | T_AlterDefaultPrivilegesStmt
            | T_CreateRoleStmt
            | T_AlterRoleStmt
            | T_AlterRoleSetStmt
            | T_DropRoleStmt
            | T_GrantRoleStmt
            | T_ReassignOwnedStmt
    )
}

/// Such a statement can run during a shard move. Renaming a role cannot, because nodes exchange roles by name.
fn changes_only_roles(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_CreateRoleStmt | T_AlterRoleStmt | T_AlterRoleSetStmt | T_DropRoleStmt | T_GrantRoleStmt)
}

/// Whether a statement is for all nodes though it names no table of theirs.
///
/// # Safety
/// `node` must be a valid utility statement.
unsafe fn is_for_all(node: *mut Node) -> bool {
    use pg_sys::{GrantTargetType::ACL_TARGET_ALL_IN_SCHEMA, ObjectType::*};
    let is_known = |kind| KINDS.contains(&kind);
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        match (*node).type_ {
            NodeTag::T_DropStmt => is_known((*node.cast::<pg_sys::DropStmt>()).removeType),
            NodeTag::T_RenameStmt => is_known((*node.cast::<pg_sys::RenameStmt>()).renameType),
            NodeTag::T_CommentStmt => is_known((*node.cast::<pg_sys::CommentStmt>()).objtype),
            NodeTag::T_AlterOwnerStmt => is_known((*node.cast::<pg_sys::AlterOwnerStmt>()).objectType),
            NodeTag::T_AlterObjectSchemaStmt => is_known((*node.cast::<pg_sys::AlterObjectSchemaStmt>()).objectType),
            NodeTag::T_DefineStmt => is_known((*node.cast::<pg_sys::DefineStmt>()).kind),
            // ALTER TYPE ... ADD ATTRIBUTE.
            NodeTag::T_AlterTableStmt => (*node.cast::<pg_sys::AlterTableStmt>()).objtype == OBJECT_TYPE,
            NodeTag::T_GrantStmt => {
                let grant = &*node.cast::<pg_sys::GrantStmt>();
                is_known(grant.objtype) || grant.targtype == ACL_TARGET_ALL_IN_SCHEMA
            }
            NodeTag::T_DropOwnedStmt => true,
            tag => may_concern(tag),
        }
    }
}

/// Whether a statement creates a function, type or similar object in `pg_temp`, which belongs to this session on this node.
///
/// # Safety
/// `node` must be a valid utility statement.
unsafe fn creates_temporary_object(node: *mut Node) -> bool {
    // SAFETY: the tag proves each cast, and the schema is resolved as the statement itself will resolve it.
    unsafe {
        let schema_of = |name| pg_sys::QualifiedNameGetCreationNamespace(name, &mut std::ptr::null_mut());
        pg_sys::isTempNamespace(match (*node).type_ {
            NodeTag::T_CreateFunctionStmt => schema_of((*node.cast::<pg_sys::CreateFunctionStmt>()).funcname),
            NodeTag::T_CreateEnumStmt => schema_of((*node.cast::<pg_sys::CreateEnumStmt>()).typeName),
            NodeTag::T_CreateRangeStmt => schema_of((*node.cast::<pg_sys::CreateRangeStmt>()).typeName),
            NodeTag::T_CreateDomainStmt => schema_of((*node.cast::<pg_sys::CreateDomainStmt>()).domainname),
            NodeTag::T_DefineStmt => schema_of((*node.cast::<pg_sys::DefineStmt>()).defnames),
            NodeTag::T_CompositeTypeStmt => {
                pg_sys::RangeVarGetCreationNamespace((*node.cast::<pg_sys::CompositeTypeStmt>()).typevar)
            }
            _ => return false,
        })
    }
}

/// The statement, if the other nodes are to execute it: one that names no table of theirs.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn before(node: *mut Node, named: &Named, text: impl FnOnce() -> String) -> Option<Definition> {
    // SAFETY: the caller's promise; the variable is one of this process.
    unsafe {
        let is_wanted =
            named.is_local() && is_for_all(node) && settings::ddl_propagation() && !pg_sys::creating_extension;
        // A copy of a node has no map, and takes such statements for itself.
        if !is_wanted || !matches!(map::current(), Ok(Some(_))) || creates_temporary_object(node) {
            return None;
        }
        let view = ((*node).type_ == NodeTag::T_ViewStmt).then(|| (*node.cast::<pg_sys::ViewStmt>()).view);
        if changes_only_roles((*node).type_) {
            ddl_lock::acquire_allowing_moves().or_raise();
        } else if view.is_none() {
            // Whoever waits for the turn must not hold what another one needs for his.
            drop(AllNodes::begin().or_raise());
        }
        let tables = match super::statements::drops_more(node) {
            true => done(server::with_system_names(schema_sync::named_tables)),
            false => Vec::new(),
        };
        let alters_type = (*node).type_ == NodeTag::T_AlterTableStmt;
        let mut retyped = if alters_type { label::relations(label::DISTRIBUTED) } else { Vec::new() };
        retyped.retain(|table| column_types::check(*table).is_ok());
        Some(Definition { text: text(), search_path: server::search_path(), tables, retyped, view })
    }
}

/// Has the other nodes execute a statement that this one has executed.
///
/// # Safety
/// The statement must still be there.
pub unsafe fn after(definition: &Definition) {
    if let Some(view) = definition.view {
        // SAFETY: the caller's promise.
        let Some((view, name)) = (unsafe { named::find(view) }) else { return };
        // SAFETY: a look into the catalog.
        if unsafe { pg_sys::get_rel_persistence(view) } as u8 != pg_sys::RELPERSISTENCE_PERMANENT {
            return;
        }
        let reads = Reads::of(view);
        if let Some(own) = reads.own {
            if reads.shared {
                pgrx::notice!(
                    "view \"{name}\" is not propagated to other nodes, because it depends on local relation {own}"
                );
            }
            return;
        }
        drop(AllNodes::begin().or_raise());
    }
    definition.retyped.iter().try_for_each(|table| column_types::check(*table)).or_raise();
    match run(definition) {
        Ok(()) => {}
        Err(error) if is_missing(&error) => {
            pgrx::notice!("statement is not propagated to other nodes, because a dependency is missing there: {error}")
        }
        Err(error) => error.raise(),
    }
    if let Some(nodes) = AllNodes::connect().or_raise() {
        definition.tables.iter().try_for_each(|table| compare(&nodes, table)).or_raise();
    }
}

/// Has all other nodes execute a statement, or none.
fn run(definition: &Definition) -> Result<(), OrochiError> {
    let mut trouble = None;
    let tried = subtransaction::attempt(|| {
        let run = |nodes: AllNodes| nodes.execute(&definition.text, &definition.search_path);
        if let Err(error) = AllNodes::connect().and_then(|nodes| nodes.map_or(Ok(()), run)) {
            trouble = Some(error);
            OrochiError::Internal("another node rejected a propagated statement".into()).raise();
        }
    });
    match (tried, trouble) {
        (Ok(()), _) => Ok(()),
        (Err(_), Some(error)) => Err(error),
        (Err(failure), None) => failure.raise_as("could not propagate the statement to other nodes".into()),
    }
}

/// Whether a node lacks what a statement names.
fn is_missing(error: &OrochiError) -> bool {
    use PgSqlErrorCode::*;
    let known = [
        ERRCODE_UNDEFINED_OBJECT,
        ERRCODE_UNDEFINED_TABLE,
        ERRCODE_UNDEFINED_FUNCTION,
        ERRCODE_UNDEFINED_COLUMN,
        ERRCODE_UNDEFINED_FILE,
        ERRCODE_INVALID_SCHEMA_NAME,
    ];
    known.contains(&error.sqlstate())
}

/// Raises an error unless all nodes have the same of a table, which may be gone.
fn compare(nodes: &AllNodes, (table, name): &(Oid, String)) -> Result<(), OrochiError> {
    // SAFETY: a look into the catalog.
    if unsafe { pg_sys::get_rel_relkind(*table) } != 0 {
        return table_ddl::compare(nodes, *table);
    }
    nodes.others().try_for_each(|link| {
        let found = ask(link, "SELECT pg_catalog.to_regclass($1)", &[CString::new(name.as_str()).ok()])?;
        match found.iter().all(String::is_empty) {
            true => Ok(()),
            false => Err(OrochiError::Unsupported {
                what: format!("cannot drop distributed or reference table {name} on this node only"),
                hint: Some("Drop that table first."),
            }),
        }
    })
}
