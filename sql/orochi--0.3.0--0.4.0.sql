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

CREATE FUNCTION orochi.import_continuous_aggregate(continuous_aggregate regclass, window_start "any", window_end "any", source regclass,
    overwrite boolean DEFAULT false) RETURNS bigint LANGUAGE c AS 'MODULE_PATHNAME', 'import_continuous_aggregate_wrapper';
COMMENT ON FUNCTION orochi.import_continuous_aggregate IS 'stores aggregated rows as the sealed history of a continuous aggregate';

CREATE OR REPLACE FUNCTION orochi_internal.restore_job_for(dumped jsonb, reader oid) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job orochi_internal.job := jsonb_populate_record(NULL::orochi_internal.job, dumped - '{owner,hypertable}'::text[]);
    restored int;
BEGIN
    IF job.proc LIKE 'orochi.policy_%' THEN
        -- It gets the owner of its hypertable, whose rights the role has to have.
        job.owner := reader;
        -- A data-only restore finds the policies that were created with the schema.
        DELETE FROM orochi_internal.job j WHERE j.proc = job.proc AND j.hypertable = orochi_internal.policy_hypertable(job.config)
            AND pg_has_role(reader, orochi_internal.job_owner(j), 'USAGE');
    ELSE
        job.owner := to_regrole(quote_ident(dumped ->> 'owner'));
        IF job.owner IS NULL OR NOT pg_has_role(reader, job.owner, 'USAGE') THEN
            job.owner := reader;
            job.scheduled := false;
            RAISE WARNING 'job % was restored unscheduled because its ownership could not be assigned to role "%"', job.job_id, dumped ->> 'owner';
        END IF;
    END IF;
    IF EXISTS (SELECT FROM orochi_internal.job j WHERE j.job_id = job.job_id AND (j.hypertable IS NOT NULL OR j.proc <> job.proc)) THEN
        job.job_id := (SELECT max(j.job_id) + 1 FROM orochi_internal.job j);
    END IF;
    INSERT INTO orochi_internal.job SELECT job.* RETURNING job_id INTO restored;
    RETURN restored;
END $$;
