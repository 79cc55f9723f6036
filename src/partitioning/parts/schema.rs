//! Keeps parts in their *home*: the schema that their table's label names, or else the [`companion`] of the table's schema.
//!
//! A part is a *stray* if it is elsewhere: because a user moved it, or it was created before version 0.7.0.

use super::companion;
use crate::pg::catalog::{Catalog, RelKind};
use crate::pg::catalog::{invalidation, label, lookup, names};
use crate::pg::catalog::{object_access, relations};
use crate::pg::commands::set_schema;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{ObjectAccessType, Oid};
use crate::pg::storage::locks::Lock;
use crate::pg::storage::locks::lock_relation;
use crate::pg::{LockMode, server, spi};
use crate::pg::{partition, pg_sys};
use pgrx::pg_extern;
use std::collections::BTreeSet;
use std::ffi::CString;

fn schema_of(relation: Oid) -> Option<Oid> {
    relations::class(relation).map(|class| class.relnamespace)
}

pub(super) fn register() {
    // Restores and other nodes set the label with a statement.
    label::register(label::PART_SCHEMA, |object, name| {
        if Catalog::Relation.is(object.classId) && object.objectSubId == 0 {
            choose(object.objectId, name).or_raise();
        } else if name.is_some() {
            OrochiError::WrongObject { what: "a schema for parts can only be set on a table".into() }.raise();
        }
    });
}

fn find(name: &str) -> Option<Oid> {
    lookup::schema(&CString::new(name).ok()?)
}

/// The name of the schema that was chosen for the parts of a table, or of a partitioned table above it.
pub fn chosen(table: Oid) -> Option<String> {
    std::iter::once(table).chain(partition::ancestors(table)).find_map(|level| label::get(level, 0, label::PART_SCHEMA))
}

/// Where the parts of a table belong: in its own schema if there is no other.
fn home(table: Oid) -> Option<Oid> {
    let own = schema_of(table)?;
    Some(chosen(table).as_deref().and_then(find).or_else(|| companion::of(own)).unwrap_or(own))
}

/// The same for parts that are about to be put there. The schema is locked, so that it is not dropped with them.
pub fn prepare_home(table: Oid) -> Option<Oid> {
    loop {
        if chosen(table).is_none() {
            companion::create(schema_of(table)?);
        }
        let schema = home(table)?;
        if Some(schema) == schema_of(table) {
            return Some(schema);
        }
        Lock::object(pg_sys::NamespaceRelationId, schema).acquire(LockMode::AccessShare);
        invalidation::accept_messages();
        if names::schema(schema).is_some() {
            return Some(schema);
        }
    }
}

/// Whether a part is in its table's schema, although nobody has chosen that.
pub(super) fn is_exposed(part: Oid, table: Oid) -> bool {
    let own = schema_of(table);
    let can_have_companion = own.and_then(names::schema).and_then(|name| companion::name_for(&name)).is_some();
    schema_of(part) == own && can_have_companion && chosen(table).is_none()
}

/// Whether the current user may put parts into a schema. They are later created without this check.
pub fn may_choose(name: &str) -> bool {
    const QUERY: &str = "SELECT has_schema_privilege($1, 'CREATE') AND has_schema_privilege($1, 'USAGE')";
    server::with_system_names(|| spi::one::<bool>(QUERY, &[name.into()])) == Some(true)
}

/// Records the schema of a table's parts on this node, and moves them there. `None` stands for the default.
pub fn choose(table: Oid, name: Option<&str>) -> Result<(), OrochiError> {
    if ![RelKind::TABLE, RelKind::PARTITIONED_TABLE].contains(&RelKind::of(table)) || super::table_of(table).is_some() {
        let what = format!("{} is not a table that can have chunks or shards", relations::sql_name(table));
        return Err(OrochiError::WrongObject { what });
    }
    if let Some(name) = name {
        // Dumps or publications omit the tables of these.
        if name.starts_with("pg_") || ["information_schema", "orochi", "orochi_internal"].contains(&name) {
            return Err(OrochiError::InvalidOption {
                what: format!("cannot keep chunks or shards in schema \"{name}\""),
                hint: "Choose a schema that belongs neither to PostgreSQL nor to Orochi.".into(),
            });
        }
        if !may_choose(name) {
            return Err(OrochiError::Forbidden { what: format!("permission denied for schema {name}") });
        }
    }
    lock_relation(table, LockMode::AccessExclusive);
    label::set(table, 0, label::PART_SCHEMA, name);
    server::next_command();
    for member in std::iter::once(table).chain(partition::below(table)) {
        if super::has_parts(member) && super::table_of(member).is_none() {
            gather(member, None);
        }
    }
    Ok(())
}

/// Changes the labels whose schema passes a test.
fn replace_labels(is_old: impl Fn(&str) -> bool, new: Option<&str>) {
    server::next_command();
    for table in label::relations(label::PART_SCHEMA) {
        let is_affected = || label::get(table, 0, label::PART_SCHEMA).is_some_and(|name| is_old(&name));
        if !is_affected() {
            continue;
        }
        lock_relation(table, LockMode::ShareUpdateExclusive);
        if is_affected() {
            label::set(table, 0, label::PART_SCHEMA, new);
        }
    }
    server::next_command();
}

pub(super) fn after_rename(old: &str, new: &str) {
    replace_labels(|name| name == old, Some(new));
}

/// Another role could create a schema of the same name.
pub(super) fn after_drop() {
    replace_labels(|name| find(name).is_none(), None);
}

/// Moves the parts of every table that `execute` moves, whether by name or as a member of an extension.
pub fn follow(execute: impl FnOnce()) {
    let inspect = |relation| super::has_parts(relation).then_some(relation);
    object_access::collect(ObjectAccessType::OAT_POST_ALTER, inspect, execute)
        .into_iter()
        .for_each(|table| gather(table, None));
}

/// Moves a table's strays home; or only its parts in the schemas that are about to be dropped.
fn gather(table: Oid, dropped: Option<&[Oid]>) {
    // The lock excludes chunk creation and shard moves, and accepts a dropped table.
    lock_relation(table, LockMode::AccessExclusive);
    server::next_command();
    let is_dropped = |schema: &Oid| dropped.is_some_and(|dropped| dropped.contains(schema));
    let Some(home) = prepare_home(table).filter(|home| !is_dropped(home)).or_else(|| schema_of(table)) else { return };
    for part in super::of(table) {
        if schema_of(part).is_some_and(|schema| schema != home && (dropped.is_none() || is_dropped(&schema))) {
            let _scratch = ScratchContext::enter();
            set_schema::move_table(part, home);
        }
    }
}

/// The tables that have a part in these schemas, or in any, for which `is_wanted(part, table)` holds. They are in lock order.
fn tables_with_parts(schemas: Option<&[Oid]>, is_wanted: impl Fn(Oid, Oid) -> bool) -> Vec<Oid> {
    const PARTITIONS: &str = "SELECT oid FROM pg_class WHERE relispartition AND relkind IN ('r', 'p', 'f') AND ($1 IS NULL OR relnamespace = ANY ($1))";
    server::begin_writing();
    let partitions =
        server::with_system_names(|| spi::column::<Oid>(PARTITIONS, &[schemas.map(<[Oid]>::to_vec).into()]));
    let tables =
        partitions.into_iter().filter_map(|part| super::table_of(part).filter(|table| is_wanted(part, *table)));
    BTreeSet::from_iter(tables.map(Oid::to_u32)).into_iter().map(Oid::from).collect()
}

/// Moves the parts of other schemas' tables out of schemas that are about to be dropped.
pub fn evacuate(schemas: &[Oid]) {
    replace_labels(|name| find(name).is_some_and(|schema| schemas.contains(&schema)), None);
    let remains = |table| schema_of(table).is_some_and(|schema| !schemas.contains(&schema));
    for table in tables_with_parts(Some(schemas), |_, table| remains(table)) {
        gather(table, Some(schemas));
    }
}

/// Moves all strays of this node. Only the update script to 0.4.0 declares this function, while it runs.
#[pg_extern(sql = false)]
fn gather_stray_parts() {
    for table in tables_with_parts(None, |part, table| home(table) != schema_of(part)) {
        server::require_owner_of(table);
        gather(table, None);
    }
}
