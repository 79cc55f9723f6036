//! Makes pg_dump's table patterns match the chunks and shards of the tables that they name.
//!
//! pg_dump resolves `--table`, `--exclude-table` and `--exclude-table-data` with the same query, in the snapshot of the dump.

use super::catalog::SHARDED;

/// How that query begins in all supported versions.
const PATTERN_QUERY: &str = "SELECT c.oid\nFROM pg_catalog.pg_class c\n     LEFT JOIN pg_catalog.pg_namespace n\n     \
    ON n.oid OPERATOR(pg_catalog.=) c.relnamespace\nWHERE c.relkind OPERATOR(pg_catalog.=) ANY";

/// The replacement for a query, if it is pg_dump's for a pattern.
pub fn with_parts(query: &[u8]) -> Option<Vec<u8>> {
    let rest = format!(
        "), parts (oid) AS (
            SELECT oid FROM matched WHERE oid IN ({SHARDED} UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent IN ({SHARDED})
                UNION ALL SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable')
            UNION SELECT inhrelid FROM pg_inherits JOIN parts ON inhparent = parts.oid)
        TABLE matched UNION TABLE parts"
    );
    query
        .starts_with(PATTERN_QUERY.as_bytes())
        .then(|| [b"WITH RECURSIVE matched AS (", query, rest.as_bytes()].concat())
}
