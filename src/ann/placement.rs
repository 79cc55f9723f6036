//! Keeps the vector types out of schemas that are dropped.
//!
//! The types and their functions are the only members of `orochi` in a user's schema. A drop that reached one of them
//! would cascade to the extension, and to every columnar table. So they are parked in schema `orochi` during such a
//! statement, and then go where a new database would have them. Without `public`, they stay until it is created again.
//! A security label on schema `orochi` records that, which also makes a restore put them there (`place.sql`).

use super::alias::{self, change_catalog, has_function, lookup};
use crate::pg::catalog::{self, label};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, c_string, items, nodes};
use crate::pg::pg_sys::{NamespaceRelationId, ObjectAddress, ObjectType, Oid};
use crate::pg::server::{self, database};
use crate::pg::transaction::state::is_read_only;
use pgrx::pg_guard;
use std::ffi::CStr;

const PROVIDER: &CStr = c"orochi_vectors";
const PARKED: &str = "parked";
const PARK: &str = "SELECT orochi_internal.move_vectors('orochi')";

/// Whether the alias or a schema with vector objects may be dropped with the schemas `$1`, the extensions `$2` or the
/// objects of the roles `$3`. A schema that is a member of an extension can be the end of any cascade.
const IS_ENDANGERED: &str = "SELECT EXISTS (SELECT FROM pg_extension
            WHERE extname = 'vector' AND extversion = $4 AND (extname = ANY ($2) OR extowner = ANY ($3)))
        OR EXISTS (SELECT FROM pg_namespace n WHERE nspname <> 'orochi'
            AND (nspname = ANY ($1) OR nspowner = ANY ($3)
                OR EXISTS (SELECT FROM pg_depend WHERE classid = n.tableoid AND objid = n.oid AND deptype = 'e'))
            AND n.oid IN (SELECT schema FROM orochi_internal.vector_objects()))";

/// Once, in `_PG_init`.
pub fn register() {
    label::register(PROVIDER, |object, text| {
        if text.is_none() {
            return;
        }
        let is_on_schema =
            |schema: ObjectAddress| schema.classId == object.classId && schema.objectId == object.objectId;
        if text != Some(PARKED) || !own_schema().is_some_and(is_on_schema) {
            let what = format!("the only label of this provider is \"{PARKED}\", on schema \"orochi\"");
            OrochiError::WrongObject { what }.raise();
        }
        // A restore into a database that already has the extension.
        if can_move() && alias::alias_schema().is_none() {
            change_catalog(PARK, &[]);
        }
    });
}

/// Whether [`before`] has to see a statement. Raises nothing.
pub fn may_concern(statement: NodeRef) -> bool {
    match statement.utility() {
        Utility::Drop(drop) => drop.is_for_schemas() || drop.is_for_extensions(),
        Utility::DropOwned(_) => true,
        Utility::CreateSchema(create) => c_string!(create.schemaname) == Some(c"public"),
        Utility::Rename(rename) => {
            rename.renameType == ObjectType::OBJECT_SCHEMA && c_string!(rename.newname) == Some(c"public")
        }
        _ => false,
    }
}

/// Parks the types if a statement endangers them, and returns true if [`after`] has to follow it.
/// If PostgreSQL then rejects the statement, for example for lack of privileges, the move rolls back with it.
#[pg_guard]
pub extern "C-unwind" fn before(statement: NodeRef) -> bool {
    if is_read_only() || server::binary_upgrade() {
        return false;
    }
    let mut schemas: Vec<String> = Vec::new();
    let mut extensions: Vec<String> = Vec::new();
    let mut roles: Vec<Oid> = Vec::new();
    match statement.utility() {
        Utility::Drop(drop) => {
            let names = if drop.is_for_schemas() { &mut schemas } else { &mut extensions };
            let listed = nodes!(drop.objects).iter().filter_map(NodeRef::owned_string);
            names.extend(listed.map(|name| name.to_string_lossy().into_owned()));
        }
        Utility::DropOwned(drop) => {
            roles.extend(items!(drop.roles, RoleSpec).filter(|role| !role.is_public()).filter_map(|role| role.role()));
        }
        _ => return !has_public() && own_schema().is_some_and(|schema| label::of_object(schema, PROVIDER).is_some()),
    }
    let arguments = [schemas.into(), extensions.into(), roles.into(), alias::ALIAS_VERSION.into()];
    let is_endangered = can_move() && lookup::<bool>(IS_ENDANGERED, &arguments) == Some(true);
    if is_endangered {
        change_catalog(PARK, &[]);
    }
    is_endangered
}

/// Moves parked types to the schema of the alias, or else to their default schema.
#[pg_guard]
pub extern "C-unwind" fn after() {
    const MOVE: &str = "SELECT orochi_internal.move_vectors(
        coalesce((SELECT nspname::text FROM pg_namespace WHERE oid = $1), orochi_internal.default_vector_schema()))";
    server::next_command();
    let mut stays_parked = false;
    // The statement may have dropped the extension itself.
    if can_move() {
        let home = alias::alias_schema();
        change_catalog(MOVE, &[home.into()]);
        stays_parked = home.is_none() && !has_public();
    }
    if let Some(schema) = own_schema() {
        label::set_on_object(schema, PROVIDER, stays_parked.then_some(PARKED));
    }
}

/// False if the database lacks the extension, or has the catalog of a version before 0.3.0.
fn can_move() -> bool {
    database::has_extension(c"orochi") && has_function("orochi_internal.vector_objects()")
}

fn has_public() -> bool {
    catalog::lookup::schema(c"public").is_some()
}

fn own_schema() -> Option<ObjectAddress> {
    let schema = catalog::lookup::schema(c"orochi")?;
    Some(ObjectAddress { classId: NamespaceRelationId, objectId: schema, objectSubId: 0 })
}
