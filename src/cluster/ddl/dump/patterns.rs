//! Makes pg_dump's table patterns match the chunks and shards of the tables that they name, and the relations of continuous aggregates.
//!
//! pg_dump resolves `--table`, `--exclude-table` and `--exclude-table-data` with the same query, in the snapshot of the dump.

use super::catalog::SHARDED;

/// The relations of the same owner that a matched view of `continuous_rows` names.
const AGGREGATE_PARTS: &str = "SELECT part.oid FROM pg_proc p
    JOIN pg_depend f ON (f.refclassid, f.refobjid) = ('pg_proc'::regclass, p.oid)
    JOIN pg_rewrite r ON (f.classid, f.objid) = ('pg_rewrite'::regclass, r.oid) JOIN pg_class v ON v.oid = r.ev_class
    JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (f.classid, f.objid, 'pg_class'::regclass)
    JOIN pg_class part ON part.oid = d.refobjid AND part.relowner = v.relowner
    WHERE p.proname = 'continuous_rows' AND p.pronamespace = to_regnamespace('orochi_internal') AND v.oid IN (TABLE named)";

/// The replacement for that query.
pub fn with_parts(query: &[u8]) -> Vec<u8> {
    let rest = format!(
        "), matched AS (TABLE named UNION {AGGREGATE_PARTS}), parts (oid) AS (
            SELECT oid FROM matched WHERE oid IN ({SHARDED} UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent IN ({SHARDED})
                UNION ALL SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable')
            UNION SELECT inhrelid FROM pg_inherits JOIN parts ON inhparent = parts.oid)
        TABLE matched UNION TABLE parts"
    );
    [b"WITH RECURSIVE named AS (", query, rest.as_bytes()].concat()
}
