//! DDL on the extension `vector`, which is either Orochi's alias (`sql/vector/`) or the real pgvector.
//!
//! The alias has no members. The vector types belong to `orochi` and follow the alias from schema to schema, so a dump
//! recreates them where its tables expect them. `place.sql` has the catalog operations, and [`super::placement`] handles drops.

use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, c_string, child, items};
use crate::pg::pg_sys::{Node, ObjectType, Oid};
use crate::pg::server::{self, database};
use crate::pg::transaction::state::is_read_only;
use crate::pg::{catalog, spi};
use pgrx::datum::DatumWithOid;
use pgrx::pg_guard;
use std::ffi::CStr;

const NAME: &CStr = c"vector";
/// `default_version` in the alias's control file.
pub(super) const ALIAS_VERSION: &str = "0.8.99";

/// Whether [`intercept`] has to see a statement. Raises nothing.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn may_concern(node: *const Node) -> bool {
    // SAFETY: the statement outlives the utility hook that calls this, and is only read.
    match unsafe { NodeRef::new(node.cast_mut()) }.map(NodeRef::utility) {
        Some(Utility::CreateExtension(create)) => c_string!(create.extname) == Some(NAME),
        Some(Utility::AlterObjectSchema(alter)) => {
            alter.objectType == ObjectType::OBJECT_EXTENSION
                && child!(alter.object).is_some_and(|object| object.string_value() == Some(NAME))
        }
        _ => false,
    }
}

/// Prepares the catalog for a statement, and returns true if the statement is to be skipped.
/// If PostgreSQL then rejects the statement, for example for lack of privileges, these changes roll back with it.
///
/// # Safety
/// [`may_concern`] must have accepted `node`.
#[pg_guard]
pub unsafe extern "C-unwind" fn intercept(node: *const Node) -> bool {
    // SAFETY: the statement outlives the utility hook that calls this, and is only read.
    let Some(statement) = (unsafe { NodeRef::new(node.cast_mut()) }) else { return false };
    prepare(statement)
}

fn prepare(statement: NodeRef) -> bool {
    match statement.utility() {
        _ if is_read_only() => {}
        Utility::CreateExtension(create) => {
            let has_schema = items!(create.options, DefElem).any(|option| c_string!(option.defname) == Some(c"schema"));
            return before_create(create.if_not_exists, has_schema);
        }
        Utility::AlterObjectSchema(alter) if alias_schema().is_some() => {
            let target = catalog::lookup::required_schema(c_string!(alter.newschema).unwrap_or_default());
            change_catalog(
                "SELECT orochi_internal.move_vectors(nspname) FROM pg_namespace WHERE oid = $1",
                &[target.into()],
            );
        }
        _ => {}
    }
    false
}

fn before_create(if_not_exists: bool, has_schema: bool) -> bool {
    if database::has_extension(NAME) {
        return false;
    }
    let available = lookup::<String>("SELECT default_version FROM pg_available_extensions WHERE name = 'vector'", &[]);
    let is_alias = available.as_deref() == Some(ALIAS_VERSION);
    if !database::has_extension(c"orochi") {
        // Applications and dumps do not say CASCADE. This runs with the user's own privileges.
        if is_alias {
            spi::run("CREATE EXTENSION orochi");
        }
        return false;
    }
    // The database may still have the catalog of an earlier version.
    let is_updated = has_function("orochi_internal.vector_dependents()");
    if if_not_exists && is_updated && (!is_alias || !has_schema && !is_in_current_schema()) {
        // Applications run this at every start. It must not take the operators away from existing columns.
        if lookup::<String>("SELECT orochi_internal.vector_dependents()", &[]).is_some() {
            pgrx::notice!("extension \"orochi\" already provides the vector types in this database, skipping");
            return true;
        }
    }
    if is_alias && is_updated {
        change_catalog("SELECT orochi_internal.create_vector_access_methods()", &[]);
    } else if !is_alias && available.is_some() && has_function("orochi_internal.make_room_for_pgvector()") {
        change_catalog("SELECT orochi_internal.make_room_for_pgvector()", &[]);
    }
    false
}

/// Whether the vector types are in the schema that CREATE EXTENSION chooses by default.
fn is_in_current_schema() -> bool {
    let current = spi::one::<String>("SELECT pg_catalog.current_schema()::pg_catalog.text", &[]);
    current == lookup("SELECT orochi_internal.vector_schema()", &[])
}

/// The schema of the alias, if this database has it.
pub(super) fn alias_schema() -> Option<Oid> {
    if !database::has_extension(NAME) {
        return None;
    }
    lookup(
        "SELECT extnamespace FROM pg_extension WHERE extname = 'vector' AND extversion = $1",
        &[ALIAS_VERSION.into()],
    )
}

pub(super) fn has_function(signature: &str) -> bool {
    lookup("SELECT to_regprocedure($1) IS NOT NULL", &[signature.into()]) == Some(true)
}

pub(super) fn lookup<T: pgrx::FromDatum + pgrx::IntoDatum>(query: &str, arguments: &[DatumWithOid]) -> Option<T> {
    server::as_superuser(|| spi::one(query, arguments))
}

/// Changes this node only: in a cluster, each node does the same when it receives the user's statement.
pub(super) fn change_catalog(query: &str, arguments: &[DatumWithOid]) {
    server::as_superuser(|| {
        server::with_setting(c"orochi.enable_ddl_propagation", Some(c"off"), || spi::run_with(query, arguments))
    })
}
