\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

COMMENT ON FUNCTION orochi.set_part_schema(regclass, text) IS 'keeps the chunks and shards of a table in another schema, or with NULL in the default one';
