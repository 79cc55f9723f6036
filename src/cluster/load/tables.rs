//! The distributed tables of this database, and whose keys the current user may see.

use super::store;
use crate::monitor::json_query;
use crate::pg::pg_sys::Oid;
use serde::Deserialize;

/// The rule for keys is that of `pg_stats`: SELECT on the column, and no row security for the user.
const TABLES: &str = "SELECT c.oid::bigint, format('%I.%I', n.nspname, c.relname) AS name, d.colocation_group AS group, d.shard_count,
        a.attnum AS key_column, coalesce(has_column_privilege(c.oid, a.attnum, 'SELECT') AND NOT row_security_active(c.oid), false) AS may_read_keys
    FROM orochi.distributed_tables d JOIN pg_class c ON c.oid = d.table_name JOIN pg_namespace n ON n.oid = c.relnamespace
    LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = d.distribution_column
    WHERE d.colocation_group IS NOT NULL ORDER BY c.relispartition, c.oid";

#[derive(Deserialize)]
pub struct Table {
    pub oid: u32,
    /// Qualified and quoted, and so the same on all servers.
    pub name: String,
    pub group: String,
    pub shard_count: u32,
    /// `None` for a single-shard table.
    key_column: Option<i16>,
    pub may_read_keys: bool,
}

impl Table {
    pub fn column_id(&self) -> Option<u64> {
        Some(store::column_id(Oid::from(self.oid), self.key_column?, &self.group))
    }
}

pub fn all() -> Vec<Table> {
    json_query::rows(TABLES)
}

/// Names a few tables, for people.
pub fn describe<'a>(tables: impl ExactSizeIterator<Item = &'a Table>) -> String {
    const MAX_NAMES: usize = 3;
    let omitted = tables.len().saturating_sub(MAX_NAMES);
    let names = Vec::from_iter(tables.take(MAX_NAMES).map(|table| table.name.as_str())).join(", ");
    if omitted > 0 { format!("{names} and {omitted} more") } else { names }
}
