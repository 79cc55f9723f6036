//! Lists the valid columnstore indexes of a database.

use crate::monitor::health;
use crate::pg::pg_sys::Oid;

/// An index, with the statistics of its table.
pub struct Listed {
    pub index: Oid,
    pub table: Oid,
    /// Quoted and qualified.
    pub index_name: String,
    pub table_name: String,
    pub writes: i64,
    /// Changes with each VACUUM and rewrite.
    pub generation: i64,
    /// Those of the index.
    pub scans: i64,
}

/// Omits temporary tables, and on a standby also unlogged ones.
pub fn list() -> Vec<Listed> {
    const QUERY: &str = "SELECT i.oid, t.oid, i.oid::regclass::text, t.oid::regclass::text, \
        pg_stat_get_tuples_inserted(t.oid) + pg_stat_get_tuples_updated(t.oid) + pg_stat_get_tuples_deleted(t.oid), \
        pg_stat_get_vacuum_count(t.oid) + pg_stat_get_autovacuum_count(t.oid) + i.relfilenode::int8, \
        pg_stat_get_numscans(i.oid) \
        FROM pg_class i JOIN pg_index x ON x.indexrelid = i.oid JOIN pg_class t ON t.oid = x.indrelid \
        WHERE i.relam = (SELECT oid FROM pg_am WHERE amname = 'columnstore') AND i.relkind = 'i' AND x.indisvalid \
        AND (i.relpersistence = 'p' OR i.relpersistence = 'u' AND NOT pg_is_in_recovery()) ORDER BY 1";
    health::rows(QUERY, |row| {
        Some(Listed {
            index: row.value(1),
            table: row.value(2),
            index_name: row.value(3),
            table_name: row.value(4),
            writes: row.value(5),
            generation: row.value(6),
            scans: row.value(7),
        })
    })
}
