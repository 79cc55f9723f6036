//! Keeps parts in their table's schema.
//!
//! A part is a *stray* if it is elsewhere: because a user moved it, or moved its table before version 0.4.0.

use crate::pg::catalog::{object_access, relations};
use crate::pg::commands::set_schema;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{ObjectAccessType, Oid};
use crate::pg::storage::locks::lock_relation;
use crate::pg::{LockMode, server, spi};
use pgrx::pg_extern;
use std::collections::BTreeSet;

fn schema_of(relation: Oid) -> Option<Oid> {
    relations::class(relation).map(|class| class.relnamespace)
}

/// Moves the parts of every table that `execute` moves, whether by name or as a member of an extension.
pub fn follow(execute: impl FnOnce()) {
    let inspect = |relation| super::has_parts(relation).then_some(relation);
    object_access::collect(ObjectAccessType::OAT_POST_ALTER, inspect, execute)
        .into_iter()
        .for_each(|table| gather(table, |_| true));
}

/// Moves a table's strays out of the schemas for which `is_source` holds.
fn gather(table: Oid, is_source: impl Fn(Oid) -> bool) {
    // The lock excludes chunk creation and shard moves, and accepts a dropped table.
    lock_relation(table, LockMode::AccessExclusive);
    server::next_command();
    let Some(home) = schema_of(table) else { return };
    for part in super::of(table) {
        if schema_of(part).is_some_and(|schema| schema != home && is_source(schema)) {
            let _scratch = ScratchContext::enter();
            set_schema::move_table(part, home);
        }
    }
}

/// The tables that have strays in these schemas, or in any, in lock order.
fn tables_with_strays(schemas: Option<&[Oid]>) -> impl Iterator<Item = Oid> {
    const PARTITIONS: &str = "SELECT oid FROM pg_class WHERE relispartition AND relkind IN ('r', 'p', 'f') AND ($1 IS NULL OR relnamespace = ANY ($1))";
    server::begin_writing();
    let partitions =
        server::with_system_names(|| spi::column::<Oid>(PARTITIONS, &[schemas.map(<[Oid]>::to_vec).into()]));
    let table_of_stray = |part| super::table_of(part).filter(|table| schema_of(*table) != schema_of(part));
    BTreeSet::from_iter(partitions.into_iter().filter_map(table_of_stray).map(Oid::to_u32)).into_iter().map(Oid::from)
}

/// Moves the strays out of schemas that are about to be dropped.
pub fn evacuate(schemas: &[Oid]) {
    tables_with_strays(Some(schemas)).for_each(|table| gather(table, |schema| schemas.contains(&schema)));
}

/// Moves all strays of this node. Only the update script to 0.4.0 declares this function, while it runs.
#[pg_extern(sql = false)]
fn gather_stray_parts() {
    for table in tables_with_strays(None) {
        server::require_owner_of(table);
        gather(table, |_| true);
    }
}
