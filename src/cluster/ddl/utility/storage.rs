//! Storage parameters of a table and of its TOAST table. A distributed table has them on its shards.

use crate::cluster::ddl::call_propagation;
use crate::pg::catalog::relations::sql_name;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;

/// A query for those of the table named `$1`, or of one of its local shards: as a list for SET and as a list for RESET. No row if there are none.
pub const PARAMETERS: &str = "SELECT string_agg(format('%s%I = %L', prefix, option_name, option_value), ', '), string_agg(prefix || quote_ident(option_name), ', ')
    FROM pg_catalog.pg_class c LEFT JOIN pg_catalog.pg_class t ON t.oid = c.reltoastrelid,
        LATERAL (VALUES ('', c.reloptions), ('toast.', t.reloptions)) o (prefix, options), pg_catalog.pg_options_to_table(options)
    WHERE c.oid = coalesce((SELECT min(inhrelid) FROM pg_catalog.pg_inherits WHERE inhparent = to_regclass($1)), to_regclass($1)::oid)
    HAVING count(*) > 0";

/// Resets the parameters of a table that is about to become a hypertable, and returns the statement that sets them again.
pub fn set_aside(table: Oid) -> Option<String> {
    let name = sql_name(table);
    let list = |column: &str| {
        let query = format!("SELECT {column} FROM ({PARAMETERS}) p (settings, names)");
        spi::one(&query, &[name.as_str().into()]).or_else(|| call_propagation::ask(table, &query, &[]).pop())
    };
    let settings = list("settings")?;
    spi::run(&format!("ALTER TABLE {name} RESET ({})", list("names").unwrap_or_default()));
    Some(format!("ALTER TABLE {name} SET ({settings})"))
}
