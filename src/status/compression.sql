CREATE FUNCTION orochi_internal.chunk_storage(relation regclass, all_nodes boolean) RETURNS bytea
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'chunk_storage_wrapper';

CREATE FUNCTION orochi.compression_stats(relation regclass)
    RETURNS TABLE (node int, shard int, chunk regclass, chunk_schema name, chunk_name name, access_method name, tier text,
        uncompressed_bytes bigint, stored_bytes bigint, object_bytes bigint, index_bytes bigint, ratio float8)
    LANGUAGE sql STRICT ROWS 100
BEGIN ATOMIC
    SELECT s.*, s.uncompressed_bytes::float8 / nullif(s.stored_bytes, 0)
    FROM json_to_recordset(convert_from(orochi_internal.chunk_storage(orochi_internal.aggregate_storage(relation), true), 'UTF8')::json)
        s (node int, shard int, chunk regclass, chunk_schema name, chunk_name name, access_method name, tier text,
            uncompressed_bytes bigint, stored_bytes bigint, object_bytes bigint, index_bytes bigint)
    ORDER BY s.shard, s.chunk_name;
END;
COMMENT ON FUNCTION orochi.compression_stats(regclass) IS 'uncompressed and stored size of each chunk or shard of a table, on all nodes';

CREATE FUNCTION orochi.compression_ratio(relation regclass) RETURNS float8
    LANGUAGE sql STRICT
    RETURN (SELECT sum(s.uncompressed_bytes)::float8 / nullif(sum(s.stored_bytes), 0)::float8 FROM orochi.compression_stats(relation) s);
COMMENT ON FUNCTION orochi.compression_ratio(regclass) IS 'uncompressed size of a table divided by its stored size';

CREATE FUNCTION orochi.total_compression_ratio(relation regclass) RETURNS float8
    LANGUAGE sql STRICT
    RETURN (SELECT sum(s.uncompressed_bytes + s.index_bytes + COALESCE(s.saved_index_bytes, 0))::float8 / nullif(sum(s.stored_bytes + s.index_bytes), 0)::float8
        FROM json_to_recordset(convert_from(orochi_internal.chunk_storage(orochi_internal.aggregate_storage(relation), true), 'UTF8')::json)
            s (uncompressed_bytes bigint, stored_bytes bigint, index_bytes bigint, saved_index_bytes bigint));
COMMENT ON FUNCTION orochi.total_compression_ratio(regclass) IS 'uncompressed size of a table and its indexes divided by their stored size';
