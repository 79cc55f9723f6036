//! What a new part takes from its table, beyond what CREATE TABLE ... LIKE and ATTACH PARTITION copy.

use super::{identity, parameters};
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::catalog::{RelKind, options, privileges};
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, Rel, server};
use pgrx::spi::quote_identifier;

/// For a table that is to become a part.
pub fn at_creation(table: Rel, part: Oid) {
    column_settings(table, part);
    privileges::copy(table.oid(), part);
}

/// For a part that Orochi has just attached to `parent`, which is its table or a shard.
pub fn at_attachment(parent: Oid, part: Oid) {
    // The chunks of a shard that is being moved have no table yet, and bring their own parameters.
    if let Some(table) = super::table_of(part).filter(|_| !partition::is_by_hash(parent)) {
        parameters::inherit(table, part);
    }
    trigger_states(parent, part);
    identity::inherit(parent, part)
}

/// For a table that a user has attached. It keeps its own storage settings, on which a restore relies.
pub(super) fn adopt(table: Oid, partition: Oid) {
    for part in partition::family(partition, LockMode::NoLock) {
        privileges::copy(table, part);
        if !server::binary_upgrade() && OpenRel::table(part, LockMode::AccessShare).rel().has_default_identity() {
            server::with_system_names(|| identity::inherit(partition::parent(part), part));
        }
    }
}

/// For CREATE TABLE ... PARTITION OF.
pub(super) fn adopt_new(table: Oid, part: Oid, has_own_parameters: bool) {
    column_settings(OpenRel::table(table, LockMode::AccessShare).rel(), part);
    if !has_own_parameters && RelKind::of(part) == RelKind::TABLE {
        parameters::inherit(table, part);
    }
    adopt(table, part);
}

fn column_settings(table: Rel, part: Oid) {
    let mut commands = Vec::new();
    let columns = table.descriptor().live_attributes();
    for column in columns.map(|column| column.attnum).collect::<Vec<_>>() {
        let mut set = |what: String| commands.push(format!("ALTER {} SET {what}", table.sql_column(column)));
        if let Some(target) = options::statistics_target(table.oid(), column) {
            set(format!("STATISTICS {target}"));
        }
        // Some servers keep notes of their own among the options.
        let mut own = options::of_column(table.oid(), column);
        own.retain(|name, _| name.starts_with("n_distinct"));
        if !own.is_empty() {
            set(format!("({})", options::to_sql(&own)));
        }
    }
    if !commands.is_empty() {
        ddl::execute(&format!("ALTER TABLE {} {}", sql_name(part), commands.join(", ")));
    }
}

/// PostgreSQL clones user triggers with their state, but creates those of foreign keys enabled.
fn trigger_states(parent: Oid, part: Oid) {
    let originals = relations::triggers(parent);
    for trigger in relations::triggers(part) {
        let original = originals.iter().find(|original| original.oid == trigger.parent);
        let action = match original.map(|original| original.state).filter(|state| *state != trigger.state) {
            Some(pg_sys::TRIGGER_DISABLED) => "DISABLE",
            Some(pg_sys::TRIGGER_FIRES_ALWAYS) => "ENABLE ALWAYS",
            Some(pg_sys::TRIGGER_FIRES_ON_REPLICA) => "ENABLE REPLICA",
            _ => continue,
        };
        ddl::execute(&format!("ALTER TABLE {} {action} TRIGGER {}", sql_name(part), quote_identifier(trigger.name)));
    }
}
