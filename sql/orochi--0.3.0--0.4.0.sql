-- Run by ALTER EXTENSION orochi UPDATE. The resulting catalog equals that of CREATE EXTENSION.

\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION @extschema@.cluster_version() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'cluster_version_wrapper';
CREATE FUNCTION @extschema@.finalize_upgrade() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'finalize_upgrade_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.finalize_upgrade() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.cluster_version() IS 'protocol version that all servers of the cluster use';
COMMENT ON FUNCTION @extschema@.finalize_upgrade() IS 'raises the cluster version once all servers are upgraded; prevents downgrades';

CREATE OR REPLACE FUNCTION orochi_internal.leaves(relation regclass) RETURNS SETOF oid
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    WITH RECURSIVE part AS (
        SELECT c.oid, c.relkind FROM pg_catalog.pg_class c WHERE c.oid = (SELECT orochi_internal.aggregate_storage(relation))
        UNION ALL
        SELECT c.oid, c.relkind FROM part p JOIN pg_catalog.pg_inherits i ON i.inhparent = p.oid JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid
            WHERE p.relkind = 'p' AND NOT i.inhdetachpending)
    SELECT p.oid FROM part p WHERE p.relkind <> 'p';
END;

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

-- Earlier versions left chunks and shards behind in ALTER TABLE ... SET SCHEMA.
CREATE FUNCTION orochi_internal.gather_stray_parts() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'gather_stray_parts_wrapper';
SELECT orochi_internal.gather_stray_parts();
DROP FUNCTION orochi_internal.gather_stray_parts();

-- A session that has restored jobs of this role, and is still connected. It holds an advisory lock of a class that SQL cannot take.
CREATE FUNCTION orochi_internal.restoring_session(owner oid) RETURNS int
    LANGUAGE sql COST 10000
    RETURN (SELECT min(l.pid) FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database d ON d.oid = l.database
        WHERE l.locktype = 'advisory' AND l.objsubid = 90 AND l.objid = owner AND d.datname = pg_catalog.current_database());
REVOKE EXECUTE ON FUNCTION orochi_internal.restoring_session(oid) FROM PUBLIC;

CREATE OR REPLACE FUNCTION orochi_internal.next_job() RETURNS SETOF orochi_internal.job
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    busy regrole[] := ARRAY(SELECT orochi_internal.job_owner(j) FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id)
        WHERE r.status IN ('starting', 'running'));
    free int := current_setting('orochi.max_running_jobs')::int - cardinality(busy);
BEGIN
    RETURN QUERY SELECT j.* FROM orochi_internal.job j
        CROSS JOIN LATERAL (SELECT cardinality(array_positions(busy, orochi_internal.job_owner(j))) AS taken OFFSET 0) o
        WHERE j.scheduled AND j.next_start <= clock_timestamp() AND o.taken < free AND orochi_internal.restoring_session(orochi_internal.job_owner(j)) IS NULL
            AND NOT EXISTS (SELECT FROM orochi_internal.job_run r JOIN orochi_internal.job k USING (job_id)
                WHERE r.status IN ('starting', 'running') AND (k.job_id = j.job_id OR k.hypertable = j.hypertable))
        ORDER BY o.taken, j.next_start, j.job_id LIMIT 1 FOR UPDATE OF j SKIP LOCKED;
END $$;
