//! Names that PostgreSQL generates for indexes and constraints. It avoids those of local tables and shards, which differ between nodes.

use super::ddl_propagation::{AllNodes, ask_rows, run_on};
use super::maintenance::name_of;
use super::{SYSTEM, partitions, table_ddl};
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use pgrx::{Spi, spi};
use std::ffi::CString;

/// For each index and constraint of the table named `$1` and of its range or list partitions, newest first: its table and kind, its name,
/// and the start of the statement that renames it.
const NAMES: &str = "SELECT format('%I.%I %s', n.nspname, t.relname, o.kind), quote_ident(o.name), format(o.renaming, n.nspname, t.relname, o.name)
    FROM pg_catalog.pg_class t JOIN pg_catalog.pg_namespace n ON n.oid = t.relnamespace, LATERAL (
        SELECT c.oid, 'i', c.relname, 'ALTER INDEX %I.%3$I RENAME' FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid WHERE i.indrelid = t.oid
        UNION ALL SELECT oid, contype::text, conname, 'ALTER TABLE %I.%I RENAME CONSTRAINT %I' FROM pg_catalog.pg_constraint
            WHERE conrelid = t.oid AND contype IN ('c', 'f', 'n') AND conparentid = 0 AND coninhcount = 0) o (oid, kind, name, renaming)
    WHERE t.oid IN (SELECT objoid FROM pg_catalog.pg_seclabel WHERE provider = 'orochi_cluster'
        AND (objoid = to_regclass($1) OR objoid IN (SELECT relid FROM pg_partition_tree(to_regclass($1))))) ORDER BY o.oid DESC";

/// Compares a table after a statement that may have generated names. Where these differ, the other nodes take the coordinator's.
pub fn align_and_compare(nodes: &AllNodes, table: Oid) -> Result<(), OrochiError> {
    if !partitions::is_parent(table) && table_ddl::difference(nodes, table)?.is_none() {
        return Ok(());
    }
    let name = name_of(table).unwrap_or_default();
    let read = |row: spi::SpiHeapTupleData| (1..=3).map(|column| Ok(row.get(column)?.unwrap_or_default())).collect();
    let own: Vec<Vec<String>> = done(server::with_system_names(|| {
        Spi::connect(|client| client.select(NAMES, None, &[name.as_str().into()])?.map(read).collect())
    }));
    for link in nodes.others() {
        let theirs = server::with_system_names(|| ask_rows(link, NAMES, &[CString::new(name.as_str()).ok()]))?;
        let mut missing: Vec<_> = own.iter().filter(|row| !theirs.contains(row)).collect();
        for row in theirs.iter().filter(|row| !own.contains(row)) {
            if let Some(position) = missing.iter().position(|wanted| wanted[0] == row[0]) {
                run_on(link, &format!("{} TO {}", row[2], missing.remove(position)[1]), SYSTEM)?;
            }
        }
    }
    table_ddl::compare(nodes, table)
}
