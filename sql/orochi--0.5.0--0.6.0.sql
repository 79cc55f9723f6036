\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION orochi.set_part_schema(table_name regclass, schema_name text) RETURNS void
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'set_part_schema_wrapper';
COMMENT ON FUNCTION orochi.set_part_schema(regclass, text) IS 'keeps the chunks and shards of a table in another schema, or with NULL in its own';
