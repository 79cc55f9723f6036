//! Foreign keys from local tables to distributed tables, which allow related tables to be distributed one at a time.
//!
//! The local table must stay empty until it is distributed too, because other nodes could delete the rows that it
//! references.

use crate::cluster::metadata::map;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, Ref, child, nodes};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::owner_code;
use crate::pg::{LockMode, OpenRel, server, spi};
use const_format::formatcp;
use pgrx::prelude::*;

const GUARD: &str = "orochi_waits";

/// Local tables that refer to tables distributed by hash, other than by [`super::pending_keys`].
const REFERRING: &str = formatcp!("SELECT DISTINCT k.conrelid FROM pg_constraint k
        JOIN {CLUSTER_TABLES} l ON l.objoid = k.confrelid AND l.layout <> 'reference'
    WHERE k.contype = 'f' AND k.conparentid = 0
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger g WHERE g.tgrelid = k.conrelid AND starts_with(g.tgname::text, 'Orochi_pending_' || k.oid || '_'))
        AND NOT EXISTS (SELECT FROM {CLUSTER_TABLES} o WHERE o.objoid = k.conrelid)");

/// Ensures that local tables that reference distributed ones are empty, and stay so. Call it when either may be new.
pub fn guard() {
    // A cloned server has no cluster map.
    let Ok(Some(_)) = map::current() else { return };
    server::next_command();
    server::with_system_names(|| spi::column(REFERRING, &[])).into_iter().for_each(guard_table);
}

fn guard_table(table: Oid) {
    let name = OpenRel::table(table, LockMode::ShareRowExclusive).rel().sql_name();
    // Only row triggers also fire for writes that name a partition.
    let is_partitioned = OpenRel::table(table, LockMode::NoLock).rel().is_partitioned();
    let (timing, level) = if is_partitioned { ("AFTER", "ROW") } else { ("BEFORE", "STATEMENT") };
    let create = format!(
        "CREATE OR REPLACE TRIGGER {GUARD} {timing} INSERT OR UPDATE ON {name} FOR EACH {level} EXECUTE FUNCTION orochi_internal.wait_for_distribution();
         ALTER TABLE {name} ENABLE ALWAYS TRIGGER {GUARD}"
    );
    // The table may have another owner, and row security must not hide any row.
    let has_rows = server::as_superuser(|| {
        owner_code::confine_table(table, || {
            spi::run(&create);
            spi::execute_one::<bool>(&format!("SELECT EXISTS (SELECT FROM {name})"), &[])
        })
    });
    if has_rows == Some(true) {
        OrochiError::Unsupported {
            what: format!("non-empty local table {name} cannot reference a distributed table"),
            hint: Some("Drop the foreign key, and add it again when both tables are distributed."),
        }
        .raise();
    }
}

/// Allows writes to a table that is about to be distributed.
pub fn release(table: Oid) {
    let guarded = "SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = $1 AND tgname = 'orochi_waits')";
    server::with_system_names(|| {
        if spi::execute_one::<bool>(guarded, &[table.into()]) == Some(true) {
            let name = OpenRel::table(table, LockMode::NoLock).rel().sql_name();
            spi::run(&format!("DROP TRIGGER {GUARD} ON {name}"));
        }
    })
}

/// Releases the tables that waited only for these, which have become local.
pub fn release_referencing(tables: &[Oid]) {
    let query =
        format!("SELECT conrelid FROM pg_constraint WHERE confrelid = ANY ($1) AND conparentid = 0 EXCEPT {REFERRING}");
    let release = |table| server::as_superuser(|| owner_code::confine_table(table, || release(table)));
    spi::column::<Oid>(&query, &[tables.to_vec().into()]).into_iter().for_each(release)
}

/// Whether a statement on a local table adds a foreign key.
pub fn may_refer(statement: NodeRef) -> bool {
    match statement.utility() {
        Utility::CreateTable(create) => nodes!(create.tableElts).iter().any(is_foreign_key),
        Utility::AlterTable(alter) => alter.commands().filter_map(|command| child!(command.def)).any(is_foreign_key),
        _ => false,
    }
}

/// Whether a part of a definition is a foreign key, or a column that has one.
fn is_foreign_key(part: NodeRef) -> bool {
    match part.cast::<pg_sys::ColumnDef>() {
        Some(column) => column.constraints().any(Ref::is_foreign_key),
        None => part.cast().is_some_and(Ref::is_foreign_key),
    }
}

extension_sql_file!("waiting.sql", name = "waiting_tables", requires = [nodes]);
