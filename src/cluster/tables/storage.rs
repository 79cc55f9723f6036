//! Storage parameters of a table and of its TOAST table. A distributed table has them on its shards.

/// A query for those of the table named `$1`, or of one of its local shards: as a list for SET and as a list for RESET. No row if there are none.
pub const PARAMETERS: &str = "SELECT string_agg(format('%s%I = %L', prefix, option_name, option_value), ', '), string_agg(prefix || quote_ident(option_name), ', ')
    FROM pg_catalog.pg_class c LEFT JOIN pg_catalog.pg_class t ON t.oid = c.reltoastrelid,
        LATERAL (VALUES ('', c.reloptions), ('toast.', t.reloptions)) o (prefix, options), pg_catalog.pg_options_to_table(options)
    WHERE c.oid = coalesce((SELECT min(inhrelid) FROM pg_catalog.pg_inherits WHERE inhparent = to_regclass($1)), to_regclass($1)::oid)
    HAVING count(*) > 0";
