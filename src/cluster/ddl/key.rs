//! The distribution column and its hash operator family.

use crate::pg::error::OrochiError;
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{AttrNumber, Oid};
use crate::pg::{LockMode, OpenRel, Rel, spi};

/// Finds the first component of a type whose hash differs between servers. Enums and OID aliases are stored as server-specific OIDs, and
/// nondeterministic collations depend on the operating system's libraries.
const DIFFERS: &str = "WITH RECURSIVE part(type, rule) AS (
        SELECT atttypid, attcollation FROM pg_catalog.pg_attribute WHERE attrelid = $1 AND attnum = $2
        UNION SELECT inside.type, inside.rule FROM part p JOIN pg_catalog.pg_type t ON t.oid = p.type CROSS JOIN LATERAL (
            SELECT t.typbasetype, p.rule WHERE t.typtype = 'd'
            UNION ALL SELECT t.typelem, p.rule WHERE t.typelem <> 0
            UNION ALL SELECT r.rngsubtype, r.rngcollation FROM pg_catalog.pg_range r WHERE t.oid IN (r.rngtypid, r.rngmultitypid)
            UNION ALL SELECT a.atttypid, a.attcollation FROM pg_catalog.pg_attribute a WHERE a.attrelid = t.typrelid AND a.attnum > 0 AND NOT a.attisdropped
        ) inside(type, rule))
    SELECT CASE WHEN c.oid IS NULL THEN 'type ' || pg_catalog.format_type(t.oid, NULL) ELSE 'collation ' || pg_catalog.quote_ident(c.collname) END
    FROM part p JOIN pg_catalog.pg_type t ON t.oid = p.type LEFT JOIN pg_catalog.pg_collation c ON c.oid = p.rule AND NOT c.collisdeterministic
    WHERE c.oid IS NOT NULL OR t.typtype = 'e' OR (t.typname LIKE 'reg%' AND t.typnamespace = 'pg_catalog'::regnamespace) LIMIT 1";

/// The name of a locked distributed table's distribution column; `None` for a single-shard table.
pub fn name(table: Oid) -> Option<String> {
    let column = number(table);
    (column != 0).then(|| OpenRel::table(table, LockMode::NoLock).rel().column_name(column))
}

/// Its number; 0 for a single-shard or reference table.
pub fn number(table: Oid) -> AttrNumber {
    HashKey::of(OpenRel::table(table, LockMode::AccessShare).rel()).map_or(0, |key| key.column())
}

/// The hash operator family of a column; raises an error if the table cannot be distributed by it.
pub fn family(table: Rel, name: &str) -> Oid {
    let column = table.column_number(name);
    let refuse = |why: String| -> ! {
        let what = format!("column \"{name}\" cannot be the distribution column, because {why}");
        OrochiError::Unsupported { what, hint: Some("Choose a column of a numeric, string, UUID or date/time type.") }
            .raise()
    };
    if let Some(part) = spi::one::<String>(DIFFERS, &[table.oid().into(), i32::from(column).into()]) {
        refuse(format!("hash values of {part} can differ between servers"));
    }
    match partition::hash_family(table.column_type(column)) {
        Some(family) => family,
        None => refuse("its type has no hash function".into()),
    }
}
