//! Makes pg_dump's table patterns match the chunks and shards of the tables that they name.
//!
//! pg_dump resolves `--table`, `--exclude-table` and `--exclude-table-data` with the same query, in the snapshot of the dump.

use super::catalog::SHARDED;

/// The replacement for that query.
pub fn with_parts(query: &[u8]) -> Vec<u8> {
    let rest = format!(
        "), parts (oid) AS (
            SELECT oid FROM matched WHERE oid IN ({SHARDED} UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent IN ({SHARDED})
                UNION ALL SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable')
            UNION SELECT inhrelid FROM pg_inherits JOIN parts ON inhparent = parts.oid)
        TABLE matched UNION TABLE parts"
    );
    [b"WITH RECURSIVE matched AS (", query, rest.as_bytes()].concat()
}
