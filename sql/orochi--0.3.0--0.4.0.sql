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

-- Policies by the creation time of chunks.
CREATE FUNCTION orochi_internal.age_option(action text, config jsonb) RETURNS text
    LANGUAGE sql IMMUTABLE
    RETURN action || CASE WHEN config ? (action || '_created_before') AND NOT config ? (action || '_after') THEN '_created_before' ELSE '_after' END;

CREATE OR REPLACE FUNCTION orochi_internal.age_problem(option text, age jsonb) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    least_number int := CASE WHEN option LIKE 'drop%' THEN 1 ELSE 0 END;
    length interval;
BEGIN
    IF option = 'thresholds' THEN
        RETURN orochi_internal.thresholds_problem(age);
    ELSIF jsonb_typeof(age) = 'number' AND age::numeric >= least_number AND option NOT LIKE '%created_before' THEN
        RETURN NULL;
    ELSIF jsonb_typeof(age) = 'string' THEN
        length := age #>> '{}';
        -- With a part that is negative it would be one in some months and not in others.
        IF isfinite(length) AND length >= least_number * interval '1 microsecond' AND extract(year FROM length) >= 0 AND extract(month FROM length) >= 0
            AND extract(day FROM length) >= 0 AND length - date_trunc('day', length) >= interval '0' AND now() - length IS NOT NULL
        THEN
            RETURN NULL;
        END IF;
    END IF;
    RETURN format('invalid %s', option);
EXCEPTION WHEN data_exception THEN
    RETURN format('invalid %s', option);
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.bind_policy() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    option text := CASE NEW.proc WHEN 'orochi.policy_retention' THEN orochi_internal.age_option('drop', NEW.config)
        WHEN 'orochi.policy_compression' THEN orochi_internal.age_option('compress', NEW.config)
        WHEN 'orochi.policy_tiering' THEN 'thresholds' WHEN 'orochi.policy_refresh_continuous_aggregate' THEN 'start_offset' END;
    target regclass := orochi_internal.policy_hypertable(NEW.config);
    author regrole := NEW.owner;
    problem text;
BEGIN
    IF option IS NULL THEN
        NEW.hypertable := NULL;
        RETURN NEW;
    ELSIF TG_OP = 'UPDATE' THEN
        target := CASE WHEN NEW.config ? 'hypertable' THEN target ELSE OLD.hypertable END;
        author := orochi_internal.job_owner(OLD);
    END IF;
    problem := CASE WHEN target IS NULL THEN format('hypertable %s does not exist', NEW.config ->> 'hypertable')
        WHEN NOT pg_has_role(author, (SELECT c.relowner FROM pg_class c WHERE c.oid = target), 'USAGE')
            THEN format('role "%s" is not the owner of hypertable %s', pg_get_userbyid(author), target)
        WHEN option <> 'start_offset' THEN orochi_internal.age_problem(option, NEW.config -> option) END;
    IF problem IS NULL THEN
        NEW.hypertable := target;
        NEW.config := NEW.config - 'hypertable';
        NEW.owner := orochi_internal.job_owner(NEW);
        RETURN NEW;
    ELSIF TG_OP = 'UPDATE' THEN
        RAISE invalid_parameter_value USING MESSAGE = problem;
    END IF;
    RAISE WARNING 'skipping job for %: %', NEW.proc, problem;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.add_policy(policy text, hypertable regclass, option text, age jsonb, if_not_exists boolean, schedule_interval interval,
    initial_start timestamptz, timezone text) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    hypertable := orochi_internal.aggregate_storage(hypertable);
    PERFORM orochi_internal.check_age(option, age);
    known := orochi_internal.policy_job(policy, hypertable);
    -- Says what is wrong with the table before a job finds out.
    IF option LIKE '%created_before' THEN
        PERFORM orochi.show_chunks(hypertable);
    ELSE
        PERFORM orochi_internal.old_chunks(hypertable, age);
    END IF;
    -- Each node sees to its own chunks.
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi_internal.add_policy(%L, %L, %L, %L, %L, %L, %L, %L)', policy, hypertable, option, age,
        if_not_exists, schedule_interval, to_jsonb(initial_start) #>> '{}', timezone));
    IF known IS NULL THEN
        RETURN orochi.add_job('orochi.policy_' || policy, schedule_interval, jsonb_build_object(option, age, 'hypertable', hypertable::oid::bigint),
            initial_start, timezone => timezone);
    ELSIF if_not_exists IS NOT TRUE THEN
        RAISE duplicate_object USING MESSAGE = format('hypertable "%s" already has a %s policy', hypertable, policy);
    END IF;
    RETURN known;
END $$;

CREATE OR REPLACE PROCEDURE orochi.policy_retention(job_id int, config jsonb)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    ago bigint;
    option text := orochi_internal.age_option('drop', config);
BEGIN
    PERFORM orochi_internal.check_age(option, config -> option);
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
    ELSIF option = 'drop_created_before' THEN
        PERFORM orochi.drop_chunks(hypertable, created_before => (config ->> option)::interval);
    ELSIF jsonb_typeof(config -> 'drop_after') = 'number' THEN
        ago := orochi_internal.integer_ago(hypertable, config -> 'drop_after');
        IF ago IS NOT NULL THEN
            PERFORM orochi.drop_chunks(hypertable, older_than => ago);
        END IF;
    ELSE
        PERFORM orochi.drop_chunks(hypertable, older_than => (config ->> 'drop_after')::interval);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.chunks_to_compress(config jsonb) RETURNS SETOF regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    option text := orochi_internal.age_option('compress', config);
BEGIN
    PERFORM orochi_internal.check_age(option, config -> option);
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
    ELSIF option = 'compress_created_before' THEN
        RETURN QUERY SELECT orochi.show_chunks(hypertable, created_before => (config ->> option)::interval);
    ELSE
        RETURN QUERY SELECT orochi_internal.old_chunks(hypertable, config -> option);
    END IF;
END $$;
