//! Foreign keys of distributed tables, where partitioning would show through.
//!
//! For each shard of the referenced table, PostgreSQL adds a derived constraint to the referencing table, with a name such as
//! `t_a_fkey1`. Nodes have different numbers of shards, so they would choose different names for the next unnamed key.

use crate::pg::OpenRel;
use crate::pg::catalog::constraints;
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{self, Oid};
use pgrx::spi::quote_identifier;

/// Before version 18, PostgreSQL refuses NOT VALID foreign keys on partitioned tables, and would validate them without a scan.
pub const EMULATES_NOT_VALID: bool = pg_sys::PG_VERSION_NUM < 180_000;

/// Calls `execute`, which adds one foreign key to a locked table.
pub fn add(table: Oid, mark_not_valid: bool, execute: impl FnOnce()) {
    rename_derived(table);
    let before = constraints::foreign_keys(table);
    execute();
    rename_derived(table);
    if mark_not_valid {
        let added = constraints::foreign_keys(table).into_iter().filter(|key| !before.contains(key));
        for (_, key) in added.filter(|key| constraints::root(*key) == *key).flat_map(|key| family(table, key)) {
            constraints::set_validated(key, false);
        }
    }
}

/// Frees the names that derived constraints have taken.
fn rename_derived(table: Oid) {
    for key in constraints::foreign_keys(table).into_iter().filter(|key| constraints::is_for_referenced_partition(*key))
    {
        let name = format!("orochi_shard_fkey_{}", key.to_u32());
        if constraints::name(key).is_some_and(|old| old != name) {
            constraints::rename(key, &name);
        }
    }
}

/// Validates a foreign key shard by shard. Does nothing for other constraints.
pub fn validate(table: Oid, constraint: Oid) {
    for (relation, key) in family(table, constraint) {
        let open = OpenRel::table(relation, pg_sys::NoLock);
        let leaf = (!open.rel().is_partitioned()).then(|| open.rel().sql_name());
        drop(open);
        match (leaf, constraints::name(key)) {
            (Some(leaf), Some(name)) => {
                ddl::execute(&format!("ALTER TABLE {leaf} VALIDATE CONSTRAINT {}", quote_identifier(name)))
            }
            _ => constraints::set_validated(key, true),
        }
    }
}

/// A foreign key and all constraints derived from it, each with its relation.
fn family(table: Oid, key: Oid) -> Vec<(Oid, Oid)> {
    let relations = partition::family(table, pg_sys::ShareUpdateExclusiveLock).into_iter();
    let keys =
        relations.flat_map(|relation| constraints::foreign_keys(relation).into_iter().map(move |key| (relation, key)));
    keys.filter(|(_, derived)| constraints::root(*derived) == key).collect()
}
