//! Foreign keys of distributed tables, where partitioning would show through.
//!
//! For each shard of the referenced table, PostgreSQL adds a derived constraint to the referencing table, with a name such as
//! `t_a_fkey1`. Nodes have different numbers of shards, so they would choose different names for the next unnamed key.

use crate::pg::catalog::constraints;
use crate::pg::node::parse_tree::{self, Subcommand, string};
use crate::pg::node::{NodeRef, Ref, set};
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{self, AlterTableStmt, AlterTableType, Oid};
use crate::pg::server::{self, owner_code};
use crate::pg::{LockMode, OpenRel, spi};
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

/// The NOT VALID keys of partitioned tables that use the columns `$2` of the tables `$1`, and survive dropping the columns `$3` and
/// the constraints `$4`.
const RETYPED: &str = "SELECT k.oid FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid AND relkind = 'p'
    JOIN pg_attribute ON attrelid = ANY ($1) AND (attrelid = conrelid AND attnum = ANY (conkey) OR attrelid = confrelid AND attnum = ANY (confkey))
    WHERE contype = 'f' AND conparentid = 0 AND NOT convalidated AND NOT (conrelid = $1[1] AND conname = ANY ($4))
    GROUP BY 1 HAVING bool_or(attname = ANY ($2)) AND NOT bool_or(attname = ANY ($3)) ORDER BY 1";

/// Calls `execute` for an ALTER TABLE, and recreates the emulated NOT VALID keys that PostgreSQL would fail to rebuild for a new column type.
pub fn around_type_change(statement: Ref<AlterTableStmt>, table: Oid, execute: impl FnOnce()) {
    const STATEMENTS: &str = "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname),
        format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(oid)),
        format('COMMENT ON CONSTRAINT %I ON %s IS %L', conname, conrelid::regclass, obj_description(oid, 'pg_constraint')) FROM pg_constraint WHERE oid = $1";
    let names = |subtype| {
        let commands = statement.commands().filter(|command| command.subtype == subtype);
        Vec::from_iter(commands.filter_map(|command| string!(command.name)))
    };
    let [retyped, columns, keys] =
        [AlterTableType::AT_AlterColumnType, AlterTableType::AT_DropColumn, AlterTableType::AT_DropConstraint]
            .map(names);
    if !EMULATES_NOT_VALID || retyped.is_empty() {
        return execute();
    }
    server::forbid_if_read_only(c"ALTER TABLE");
    drop(OpenRel::owned(table, LockMode::AccessExclusive));
    let remove = |key: Oid| {
        let [drop, add, comment] =
            spi::execute_first(STATEMENTS, &[key.into()], |row| [row.get::<String>(1), row.get(2), row.get(3)]);
        let found = (constraints::table(key)?, add?, comment?);
        ddl::execute(&drop?);
        Some(found)
    };
    // As in PostgreSQL, the other table may belong to another role.
    let arguments = [partition::family(table, LockMode::NoLock).into(), retyped.into(), columns.into(), keys.into()];
    let removed =
        server::as_superuser(|| Vec::from_iter(spi::column::<Oid>(RETYPED, &arguments).into_iter().filter_map(remove)));
    execute();
    for (table, definition, comment) in removed {
        let Some(alter) = parse_tree::single_statement(&definition).and_then(NodeRef::as_alter_table) else {
            continue;
        };
        for command in alter.commands() {
            if let Subcommand::AddConstraint(key) = command.kind() {
                set!(key, initially_valid = true);
            }
        }
        server::as_superuser(|| {
            owner_code::confine_table(table, || add(table, true, || ddl::execute_parsed(alter.node(), c"")));
            ddl::execute(&comment);
        });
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
        let open = OpenRel::table(relation, LockMode::NoLock);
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
    let relations = partition::family(table, LockMode::ShareUpdateExclusive).into_iter();
    let keys =
        relations.flat_map(|relation| constraints::foreign_keys(relation).into_iter().map(move |key| (relation, key)));
    keys.filter(|(_, derived)| constraints::root(*derived) == key).collect()
}
