//! Foreign keys from local tables to distributed tables, which allow related tables to be distributed one at a time.
//!
//! The local table must stay empty until it is distributed too, because other nodes could delete the rows that it
//! references.

use crate::cluster::map;
use crate::partitioning::convert::oids;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Node, NodeTag, Oid};
use crate::pg::server::owner_code;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use pgrx::spi;

const GUARD: &str = "orochi_waits";

/// Local tables that refer to tables distributed by hash, other than by [`super::pending_keys`].
const REFERRING: &str = "SELECT DISTINCT k.conrelid FROM pg_constraint k
        JOIN pg_seclabel l ON l.objoid = k.confrelid AND l.classoid = 'pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster' AND l.label <> 'reference'
    WHERE k.contype = 'f' AND k.conparentid = 0
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger g WHERE g.tgrelid = k.conrelid AND starts_with(g.tgname::text, 'Orochi_pending_' || k.oid || '_'))
        AND NOT EXISTS (SELECT FROM pg_seclabel o WHERE o.objoid = k.conrelid AND o.classoid = l.classoid AND o.objsubid = 0 AND o.provider = l.provider)";

/// Sees to it that no local table that refers to a distributed one has rows, or gets some. To be called when either may be new.
pub fn guard() -> Result<(), spi::Error> {
    // A copy of a node has no map.
    let Ok(Some(_)) = map::current() else { return Ok(()) };
    // SAFETY: within a statement that writes, whose changes the query has to see.
    unsafe { pg_sys::CommandCounterIncrement() };
    let tables: Vec<Oid> = server::with_system_names(|| {
        Spi::connect(|client| {
            client
                .select(REFERRING, None, &[])?
                .map(|row| row.get(1))
                .filter_map(Result::transpose)
                .collect::<Result<_, spi::Error>>()
        })
    })?;
    tables.into_iter().try_for_each(guard_table)
}

fn guard_table(table: Oid) -> Result<(), spi::Error> {
    let name = OpenRel::table(table, LockMode::ShareRowExclusive).rel().sql_name();
    // Only row triggers also fire for writes that name a partition.
    let is_partitioned = OpenRel::table(table, LockMode::NoLock).rel().is_partitioned();
    let (timing, level) = if is_partitioned { ("AFTER", "ROW") } else { ("BEFORE", "STATEMENT") };
    let create = format!(
        "CREATE OR REPLACE TRIGGER {GUARD} {timing} INSERT OR UPDATE ON {name} FOR EACH {level} EXECUTE FUNCTION orochi_internal.wait_for_distribution();
         ALTER TABLE {name} ENABLE ALWAYS TRIGGER {GUARD}"
    );
    // The owner of the other table may be another one, and policies must hide no row.
    let has_rows = server::as_superuser(|| {
        owner_code::confine_table(table, || {
            Spi::run(&create)?;
            Spi::get_one::<bool>(&format!("SELECT EXISTS (SELECT FROM {name})"))
        })
    })?;
    if has_rows == Some(true) {
        OrochiError::Unsupported {
            what: format!("non-empty local table {name} cannot reference a distributed table"),
            hint: Some("Drop the foreign key, and add it again when both tables are distributed."),
        }
        .raise();
    }
    Ok(())
}

/// Lets a table have rows that is about to be distributed.
pub fn release(table: Oid) -> Result<(), spi::Error> {
    let guarded = "SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = $1 AND tgname = 'orochi_waits')";
    server::with_system_names(|| {
        if Spi::get_one_with_args::<bool>(guarded, &[table.into()])? == Some(true) {
            let name = OpenRel::table(table, LockMode::NoLock).rel().sql_name();
            Spi::run(&format!("DROP TRIGGER {GUARD} ON {name}"))?;
        }
        Ok(())
    })
}

/// Releases the tables that waited only for these, which have become local.
pub fn release_referencing(tables: &[Oid]) -> Result<(), spi::Error> {
    let query =
        format!("SELECT conrelid FROM pg_constraint WHERE confrelid = ANY ($1) AND conparentid = 0 EXCEPT {REFERRING}");
    let release = |table| server::as_superuser(|| owner_code::confine_table(table, || release(table)));
    oids(&query, &[tables.to_vec().into()])?.into_iter().try_for_each(release)
}

/// Whether a statement about a table of this node gives it a foreign key.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn may_refer(node: *mut Node) -> bool {
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        match (*node).type_ {
            NodeTag::T_CreateStmt => {
                let parts = pointers::<Node>((*node.cast::<pg_sys::CreateStmt>()).tableElts);
                parts.into_iter().any(|part| is_foreign_key(part))
            }
            NodeTag::T_AlterTableStmt => {
                let commands = pointers::<pg_sys::AlterTableCmd>((*node.cast::<pg_sys::AlterTableStmt>()).cmds);
                commands.into_iter().any(|command| is_foreign_key((*command).def))
            }
            _ => false,
        }
    }
}

/// Whether a part of a definition is a foreign key, or a column that has one.
unsafe fn is_foreign_key(part: *mut Node) -> bool {
    // SAFETY: as for `may_refer`.
    unsafe {
        if part.is_null() {
            return false;
        }
        match (*part).type_ {
            NodeTag::T_Constraint => (*part.cast::<pg_sys::Constraint>()).contype == pg_sys::ConstrType::CONSTR_FOREIGN,
            NodeTag::T_ColumnDef => {
                let constraints = pointers::<Node>((*part.cast::<pg_sys::ColumnDef>()).constraints);
                constraints.into_iter().any(|constraint| is_foreign_key(constraint))
            }
            _ => false,
        }
    }
}

extension_sql_file!("waiting.sql", name = "waiting_tables", requires = [nodes]);
