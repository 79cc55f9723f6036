-- pg_get_publication_tables() without internal tables, in its signatures for PostgreSQL 15 and for later versions.
CREATE FUNCTION orochi_internal.publication_tables(pubname text, OUT relid oid, OUT attrs int2vector, OUT qual pg_node_tree) RETURNS SETOF record
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'orochi_publication_tables';
CREATE FUNCTION orochi_internal.publication_tables(VARIADIC pubname text[], OUT pubid oid, OUT relid oid, OUT attrs int2vector, OUT qual pg_node_tree) RETURNS SETOF record
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'orochi_publication_tables';
GRANT EXECUTE ON FUNCTION orochi_internal.publication_tables(text), orochi_internal.publication_tables(text[]) TO PUBLIC;

CREATE FUNCTION orochi_internal.flush_stream() RETURNS text LANGUAGE c AS 'MODULE_PATHNAME', 'flush_stream_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.flush_stream FROM PUBLIC;
