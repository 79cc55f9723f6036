//! Applies statements on a schema to its [companion](super::companion) too. Each node does so for itself.

use super::{FollowUp, Stage, companion};
use crate::clients;
use crate::pg::catalog::{lookup, names, schemas};
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeList, NodeRef, Ref, c_string, child, construct, copy_with, field, nodes};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{self, ObjectType, Oid};
use crate::pg::server::{self, database, identity::role_name};
use crate::pg::transaction::state;
use crate::workers::EXTENSION;
use pgrx::spi::quote_identifier;
use pgrx::{PgSqlErrorCode, pg_guard};
use std::ffi::CStr;

/// pg_upgrade recreates both schemas as they were. A read-only transaction is left to fail.
fn is_enabled() -> bool {
    !server::binary_upgrade() && !state::is_read_only() && database::has_extension(EXTENSION)
}

fn schema_named(name: NodeRef) -> Option<Oid> {
    lookup::schema(&name.owned_string()?)
}

fn is_companion(name: &CStr) -> bool {
    companion::base_of(name).and_then(companion::of).is_some()
}

/// Returns the statement that PostgreSQL is to execute; `None` if nothing is left to do.
pub(super) fn intercept(statement: NodeRef) -> Option<NodeRef> {
    if let Some(name) = target_schema(statement).filter(|name| companion::is_name(name) && is_enabled()) {
        create_if_permitted(&name);
    }
    if clients::is_restore() && is_redundant_in_restore(statement) {
        return None;
    }
    Some(with_companions(statement).unwrap_or(statement))
}

/// The schema in which a statement puts a relation. A dump of single tables does not create it, and another node may lack it.
fn target_schema(statement: NodeRef) -> Option<std::ffi::CString> {
    let relation = match statement.utility() {
        Utility::CreateTable(create) => field!(create.relation)?,
        Utility::CreateView(create) => field!(create.view)?,
        Utility::AlterObjectSchema(alter) => return c_string!(alter.newschema).map(CStr::to_owned),
        _ => return None,
    };
    c_string!(relation.schemaname).map(CStr::to_owned)
}

fn create_if_permitted(name: &CStr) {
    if let Some(schema) = companion::base_of(name).filter(|schema| schemas::may_create_in(*schema)) {
        companion::create(schema);
    }
}

/// A dump defines a companion like any schema. Once its base exists, it follows that instead, which needs no further privileges.
fn is_redundant_in_restore(statement: NodeRef) -> bool {
    let name = match statement.utility() {
        Utility::CreateSchema(create) => c_string!(create.schemaname).map(CStr::to_owned),
        Utility::AlterOwner(alter) if alter.objectType == ObjectType::OBJECT_SCHEMA => {
            child!(alter.object).and_then(NodeRef::owned_string)
        }
        Utility::Grant(grant) if grant.objtype == ObjectType::OBJECT_SCHEMA => {
            nodes!(grant.objects).only().and_then(NodeRef::owned_string)
        }
        _ => None,
    };
    let Some(name) = name.filter(|name| companion::is_name(name) && is_enabled()) else { return false };
    if matches!(statement.utility(), Utility::CreateSchema(_)) {
        create_if_permitted(&name);
    }
    is_companion(&name)
}

/// A copy of a DROP, GRANT or REVOKE that also names the companions of its schemas.
fn with_companions(statement: NodeRef) -> Option<NodeRef> {
    match statement.utility() {
        // `pg_restore --clean` drops each schema by name.
        Utility::Drop(drop) if drop.is_for_schemas() && !clients::is_restore() => {
            let objects = extend(nodes!(drop.objects), companion::before_change)?;
            Some(copy_with!(drop, objects = objects).node())
        }
        Utility::Grant(grant) if grant.objtype == ObjectType::OBJECT_SCHEMA => {
            let objects = extend(nodes!(grant.objects), companion::before_change)?;
            Some(copy_with!(grant, objects = objects).node())
        }
        Utility::Grant(grant) if grant.objtype == ObjectType::OBJECT_TABLE && grant.is_for_all_in_schema() => {
            let objects = extend(nodes!(grant.objects), companion::of)?;
            Some(copy_with!(grant, objects = objects).node())
        }
        _ => None,
    }
}

fn extend(schema_names: NodeList, companion_of: fn(Oid) -> Option<Oid>) -> Option<Vec<NodeRef>> {
    if !is_enabled() {
        return None;
    }
    let named = Vec::from_iter(schema_names.iter().filter_map(schema_named));
    let companions = named.iter().copied().filter_map(companion_of).filter(|companion| !named.contains(companion));
    let added = Vec::from_iter(companions.filter_map(names::schema).map(|name| construct::string(&name)));
    (!added.is_empty()).then(|| [schema_names.to_vec(), added].concat())
}

/// Schedules the new name or owner of a companion.
pub(super) fn follow(statement: NodeRef, work: &mut FollowUp) {
    let name = match statement.utility() {
        Utility::Rename(rename) if rename.renameType == ObjectType::OBJECT_SCHEMA && is_enabled() => {
            c_string!(rename.subname).map(CStr::to_owned).inspect(|name| forbid_renaming(name))
        }
        Utility::AlterOwner(alter) if alter.objectType == ObjectType::OBJECT_SCHEMA && is_enabled() => {
            child!(alter.object).and_then(NodeRef::owned_string)
        }
        _ => None,
    };
    if let Some(schema) = name.and_then(|name| lookup::schema(&name))
        && let Some(companion) = companion::before_change(schema)
    {
        work.after(Stage::ThisNode, move || server::as_superuser(|| align(companion, schema)));
    }
}

/// Under another name, the parts would be missing from dumps of their tables' schema.
fn forbid_renaming(name: &CStr) {
    if is_companion(name) {
        OrochiError::OperationFailed {
            what: format!("cannot rename schema {}", names::quoted(name)),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "It holds the chunks and shards of another schema, whose name it follows.".into(),
            hint: Some("Call orochi.set_part_schema() to choose a schema for a table's chunks and shards."),
        }
        .raise();
    }
}

fn align(companion: Oid, schema: Oid) {
    let quoted = names::quoted(&names::schema(companion).unwrap_or_default());
    if let Some(owner) = schemas::owner(schema).filter(|owner| Some(*owner) != schemas::owner(companion)) {
        let owner = quote_identifier(role_name(owner).unwrap_or_default());
        ddl::execute(&format!("ALTER SCHEMA {quoted} OWNER TO {owner}"));
    }
    let wanted = names::schema(schema).and_then(|name| companion::name_for(&name));
    if let Some(name) = wanted.filter(|name| Some(name) != names::schema(companion).as_ref()) {
        ddl::execute(&format!("ALTER SCHEMA {quoted} RENAME TO {}", names::quoted(&name)));
    }
}

/// The statement that has to follow a REINDEX SCHEMA.
#[pg_guard]
pub extern "C-unwind" fn reindex_after(statement: UtilityPlan) -> Option<UtilityPlan> {
    let reindex: Ref<pg_sys::ReindexStmt> = statement.node().cast()?;
    if reindex.kind != pg_sys::ReindexObjectType::REINDEX_OBJECT_SCHEMA || !is_enabled() {
        return None;
    }
    // SAFETY: REINDEX SCHEMA has a terminated name.
    let schema = lookup::schema(unsafe { CStr::from_ptr(reindex.name) })?;
    let name = names::schema(companion::of(schema)?)?;
    let copy = reindex.shallow_copy();
    // SAFETY: the copy is not shared yet, and the name is allocated in the same memory context.
    unsafe { (*copy.raw()).name = pg_sys::pstrdup(name.as_ptr()) };
    Some(statement.with_node(copy.node()))
}

/// Restores what the first statement's commits have ended: an active snapshot, and memory that outlives transactions.
#[pg_guard]
pub extern "C-unwind" fn before_second_reindex() {
    // SAFETY: a top-level REINDEX runs in a portal, and has begun a new transaction. The next one pops the snapshot.
    unsafe {
        pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
        pg_sys::MemoryContextSwitchTo(pg_sys::PortalContext);
    }
}
