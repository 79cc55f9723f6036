//! Propagates a table's replica identity to its partitions, which do not inherit it.

use crate::pg::catalog::RelKind;
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server, spi};

/// Gives a partition, which has its indexes, the replica identity of its table: without one the changes of its rows could not be published.
pub fn inherit(table: Oid, part: Oid) {
    if RelKind::of(part) == RelKind::FOREIGN_TABLE {
        return;
    }
    // Planning the query takes as long as making a small table.
    if [table, part].into_iter().all(|oid| OpenRel::table(oid, LockMode::AccessShare).rel().has_default_identity()) {
        return;
    }
    let query = "SELECT CASE h.relreplident WHEN c.relreplident THEN CASE WHEN h.relreplident = 'i' THEN 'USING INDEX ' || i.name END
            WHEN 'f' THEN 'FULL' WHEN 'n' THEN 'NOTHING' WHEN 'd' THEN 'DEFAULT' ELSE 'USING INDEX ' || i.name END
        FROM pg_catalog.pg_class h, pg_catalog.pg_class c LEFT JOIN LATERAL (SELECT pg_catalog.quote_ident(n.relname) AS name
            FROM pg_catalog.pg_index own JOIN pg_catalog.pg_inherits l ON l.inhrelid = own.indexrelid
            JOIN pg_catalog.pg_index above ON above.indexrelid = l.inhparent JOIN pg_catalog.pg_class n ON n.oid = own.indexrelid
            WHERE own.indrelid = c.oid AND above.indrelid = $1 AND above.indisreplident AND NOT own.indisreplident) i ON true
        WHERE h.oid = $1 AND c.oid = $2";
    if let Some(identity) = spi::execute_one::<String>(query, &[table.into(), part.into()]) {
        let name = OpenRel::table(part, LockMode::AccessExclusive).rel().sql_name();
        ddl::execute(&format!("ALTER TABLE {name} REPLICA IDENTITY {identity}"));
    }
}

/// Gives all parts their table's replica identity. Each takes it from its parent, whose index its own is attached to.
pub(super) fn pass_on(table: Oid) {
    let from_parent = |part| inherit(partition::parent(part), part);
    server::with_system_names(|| super::of(table).into_iter().for_each(from_parent));
}
