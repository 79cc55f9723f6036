-- Run by ALTER EXTENSION orochi UPDATE. The resulting catalog equals that of CREATE EXTENSION.

\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION @extschema@.cluster_version() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'cluster_version_wrapper';
CREATE FUNCTION @extschema@.finalize_upgrade() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'finalize_upgrade_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.finalize_upgrade() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.cluster_version() IS 'protocol version that all servers of the cluster use';
COMMENT ON FUNCTION @extschema@.finalize_upgrade() IS 'raises the cluster version once all servers are upgraded; prevents downgrades';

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

ALTER TABLE orochi_internal.object_group
    ADD COLUMN location jsonb NOT NULL DEFAULT pg_catalog.jsonb_build_object('orochi.s3_endpoint', pg_catalog.current_setting('orochi.s3_endpoint', true),
        'orochi.s3_bucket', pg_catalog.current_setting('orochi.s3_bucket', true), 'orochi.s3_prefix', pg_catalog.current_setting('orochi.s3_prefix', true));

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
