//! Propagates a table's replica identity to its partitions, which do not inherit it.

use super::rights::ours;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{OpenRel, compat, server};
use pgrx::{Spi, spi};

/// Gives a partition, which has its indexes, the replica identity of its table: without one the changes of its rows could not be published.
pub fn inherit(table: Oid, part: Oid) -> Result<(), spi::Error> {
    // Planning the query takes as long as making a small table.
    if [table, part].into_iter().all(|oid| OpenRel::table(oid, pg_sys::AccessShareLock).rel().has_default_identity()) {
        return Ok(());
    }
    let query = "SELECT CASE h.relreplident WHEN c.relreplident THEN CASE WHEN h.relreplident = 'i' THEN 'USING INDEX ' || i.name END
            WHEN 'f' THEN 'FULL' WHEN 'n' THEN 'NOTHING' WHEN 'd' THEN 'DEFAULT' ELSE 'USING INDEX ' || i.name END
        FROM pg_catalog.pg_class h, pg_catalog.pg_class c LEFT JOIN LATERAL (SELECT pg_catalog.quote_ident(n.relname) AS name
            FROM pg_catalog.pg_index own JOIN pg_catalog.pg_inherits l ON l.inhrelid = own.indexrelid
            JOIN pg_catalog.pg_index above ON above.indexrelid = l.inhparent JOIN pg_catalog.pg_class n ON n.oid = own.indexrelid
            WHERE own.indrelid = c.oid AND above.indrelid = $1 AND above.indisreplident AND NOT own.indisreplident) i ON true
        WHERE h.oid = $1 AND c.oid = $2";
    if let Some(identity) = Spi::get_one_with_args::<String>(query, &[table.into(), part.into()])? {
        let name = OpenRel::table(part, pg_sys::AccessExclusiveLock).rel().sql_name();
        ddl::execute(&format!("ALTER TABLE {name} REPLICA IDENTITY {identity}"));
    }
    Ok(())
}

/// Gives all partitions the replica identity that a statement has given their table.
///
/// # Safety
/// `statement` must be an ALTER TABLE statement that has been executed.
pub unsafe fn after_alter_table(statement: &pg_sys::AlterTableStmt) {
    // SAFETY: the caller's promise; lists hold what the grammar puts there.
    let table = unsafe {
        let is_identity =
            |command: &*mut pg_sys::AlterTableCmd| (**command).subtype == pg_sys::AlterTableType::AT_ReplicaIdentity;
        if !compat::pointers::<pg_sys::AlterTableCmd>(statement.cmds).iter().any(is_identity) {
            return;
        }
        ours(statement.relation)
    };
    let Some(table) = table else { return };
    let pass_on = || partition::below(table).into_iter().try_for_each(|part| inherit(table, part));
    server::with_system_names(pass_on).map_err(|error| OrochiError::Internal(error.to_string())).or_raise();
}
