//! DDL on the extension `vector`, which is either Orochi's alias (`sql/vector/`) or the real pgvector.
//!
//! The alias has no members. The vector types belong to `orochi` and follow the alias from schema to schema, so a dump
//! recreates them where its tables expect them. `place.sql` has the catalog operations.

use crate::pg::compat::pointers;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::select;
use crate::pg::pg_sys::{self, Node, NodeTag, ObjectType};
use crate::pg::server::{self, database};
use pgrx::datum::DatumWithOid;
use pgrx::{Spi, pg_guard, spi};
use std::ffi::CStr;

const NAME: &CStr = c"vector";
/// `default_version` in the alias's control file.
const ALIAS_VERSION: &str = "0.8.99";

/// Whether [`intercept`] has to see a statement. Raises nothing.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn may_concern(node: *const Node) -> bool {
    // SAFETY: the tag proves each cast, and the grammar names an extension with a String node.
    unsafe {
        match (*node).type_ {
            NodeTag::T_CreateExtensionStmt => {
                CStr::from_ptr((*node.cast::<pg_sys::CreateExtensionStmt>()).extname) == NAME
            }
            NodeTag::T_AlterObjectSchemaStmt => {
                let alter = &*node.cast::<pg_sys::AlterObjectSchemaStmt>();
                alter.objectType == ObjectType::OBJECT_EXTENSION
                    && CStr::from_ptr((*alter.object.cast::<pg_sys::String>()).sval) == NAME
            }
            NodeTag::T_DropStmt => matches!(
                (*node.cast::<pg_sys::DropStmt>()).removeType,
                ObjectType::OBJECT_EXTENSION | ObjectType::OBJECT_SCHEMA
            ),
            _ => false,
        }
    }
}

/// Prepares the catalog for a statement, and returns true if the statement is to be skipped.
/// If PostgreSQL then rejects the statement, for example for lack of privileges, these changes roll back with it.
///
/// # Safety
/// [`may_concern`] must have accepted `node`.
#[pg_guard]
pub unsafe extern "C-unwind" fn intercept(node: *const Node) -> bool {
    // SAFETY: the tag proves each cast. Options are DefElems, and DROP names schemas and extensions with String nodes.
    let prepare = || unsafe {
        match (*node).type_ {
            _ if pg_sys::XactReadOnly => Ok(false),
            NodeTag::T_CreateExtensionStmt => {
                let create = &*node.cast::<pg_sys::CreateExtensionStmt>();
                let options = pointers::<pg_sys::DefElem>(create.options);
                let has_schema = options.iter().any(|option| CStr::from_ptr((**option).defname) == c"schema");
                before_create(create.if_not_exists, has_schema)
            }
            NodeTag::T_DropStmt => {
                let drop = &*node.cast::<pg_sys::DropStmt>();
                let names = pointers::<pg_sys::String>(drop.objects);
                let is_dropped = |schema| {
                    names.iter().any(|name| match drop.removeType {
                        ObjectType::OBJECT_SCHEMA => pg_sys::get_namespace_oid((**name).sval, true) == schema,
                        _ => CStr::from_ptr((**name).sval) == NAME,
                    })
                };
                // Left in a dropped schema, the types would take `orochi` and every columnar table with them.
                if alias_schema()?.is_some_and(is_dropped) {
                    change_catalog(
                        "SELECT orochi_internal.move_vectors(orochi_internal.default_vector_schema())",
                        &[],
                    )?;
                }
                Ok(false)
            }
            _ => {
                if alias_schema()?.is_some() {
                    let target =
                        pg_sys::get_namespace_oid((*node.cast::<pg_sys::AlterObjectSchemaStmt>()).newschema, false);
                    change_catalog(
                        "SELECT orochi_internal.move_vectors(nspname) FROM pg_namespace WHERE oid = $1",
                        &[target.into()],
                    )?;
                }
                Ok(false)
            }
        }
    };
    error_fields::keep(|| prepare().map_err(|error: spi::Error| OrochiError::Internal(error.to_string())).or_raise())
}

fn before_create(if_not_exists: bool, has_schema: bool) -> Result<bool, spi::Error> {
    if database::has_extension(NAME) {
        return Ok(false);
    }
    let available = lookup::<String>("SELECT default_version FROM pg_available_extensions WHERE name = 'vector'", &[])?;
    let is_alias = available.as_deref() == Some(ALIAS_VERSION);
    if !database::has_extension(c"orochi") {
        // Applications and dumps do not say CASCADE. This runs with the user's own privileges.
        return if is_alias { Spi::run("CREATE EXTENSION orochi").map(|()| false) } else { Ok(false) };
    }
    // The database may still have the catalog of an earlier version.
    let is_updated = has_function("orochi_internal.vector_dependents()")?;
    if if_not_exists && is_updated && (!is_alias || !has_schema && !is_in_current_schema()?) {
        // Applications run this at every start. It must not take the operators away from existing columns.
        if lookup::<String>("SELECT orochi_internal.vector_dependents()", &[])?.is_some() {
            pgrx::notice!("extension \"orochi\" already provides the vector types in this database, skipping");
            return Ok(true);
        }
    }
    if is_alias && is_updated {
        change_catalog("SELECT orochi_internal.create_vector_access_methods()", &[])?;
    } else if !is_alias && available.is_some() && has_function("orochi_internal.make_room_for_pgvector()")? {
        change_catalog("SELECT orochi_internal.make_room_for_pgvector()", &[])?;
    }
    Ok(false)
}

/// Whether the vector types are in the schema that CREATE EXTENSION chooses by default.
fn is_in_current_schema() -> Result<bool, spi::Error> {
    let current = select::one::<String>("SELECT pg_catalog.current_schema()::pg_catalog.text", &[])?;
    Ok(current == lookup("SELECT orochi_internal.vector_schema()", &[])?)
}

/// The schema of the alias, if this database has it.
fn alias_schema() -> Result<Option<pg_sys::Oid>, spi::Error> {
    if !database::has_extension(NAME) {
        return Ok(None);
    }
    lookup(
        "SELECT extnamespace FROM pg_extension WHERE extname = 'vector' AND extversion = $1",
        &[ALIAS_VERSION.into()],
    )
}

fn has_function(signature: &str) -> Result<bool, spi::Error> {
    Ok(lookup("SELECT to_regprocedure($1) IS NOT NULL", &[signature.into()])? == Some(true))
}

fn lookup<T: pgrx::FromDatum + pgrx::IntoDatum>(
    query: &str,
    arguments: &[DatumWithOid],
) -> Result<Option<T>, spi::Error> {
    server::as_superuser(|| select::one(query, arguments))
}

/// Changes this node only: in a cluster, each node does the same when it receives the user's statement.
fn change_catalog(query: &str, arguments: &[DatumWithOid]) -> Result<(), spi::Error> {
    server::as_superuser(|| {
        server::with_setting(c"orochi.enable_ddl_propagation", Some(c"off"), || Spi::run_with_args(query, arguments))
    })
}
