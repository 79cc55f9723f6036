-- Merging chunks.
CREATE FUNCTION orochi_internal.chunk_merge_request(hypertable regclass, older_than "any", chunk_time_interval "any", max_bytes bigint, complete_intervals boolean)
    RETURNS text LANGUAGE c AS 'MODULE_PATHNAME', 'chunk_merge_request_wrapper';
CREATE FUNCTION orochi_internal.chunks_to_merge(hypertable regclass, request text, all_nodes boolean) RETURNS SETOF text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'chunks_to_merge_wrapper';
CREATE FUNCTION orochi_internal.merge_chunk_group(hypertable regclass, chunk_group text) RETURNS boolean
    LANGUAGE c STRICT SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS 'MODULE_PATHNAME', 'merge_chunk_group_wrapper';

-- Makes passes until nothing is left to merge. A group that fails does not stop the others, and is retried in the next pass.
-- Procedures that commit cannot set a search_path, so every name and operator has its schema.
CREATE PROCEDURE orochi_internal.merge_chunk_groups(hypertable regclass, request text, all_nodes boolean)
    LANGUAGE plpgsql AS $$
DECLARE
    chunk_group pg_catalog.text;
    has_merged boolean;
    is_retry boolean := false;
    state pg_catalog.text;
    problem pg_catalog.text;
    details pg_catalog.text;
BEGIN
    LOOP
        has_merged := false;
        state := NULL;
        FOREACH chunk_group IN ARRAY ARRAY(SELECT orochi_internal.chunks_to_merge(hypertable, request, all_nodes)) LOOP
            COMMIT;
            SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
            BEGIN
                IF orochi_internal.merge_chunk_group(hypertable, chunk_group) THEN
                    has_merged := true;
                END IF;
            EXCEPTION WHEN OTHERS THEN
                GET STACKED DIAGNOSTICS state = RETURNED_SQLSTATE, problem = MESSAGE_TEXT, details = PG_EXCEPTION_DETAIL;
            END;
        END LOOP;
        COMMIT;
        CONTINUE WHEN has_merged;
        EXIT WHEN state IS NULL;
        IF is_retry THEN
            RAISE USING ERRCODE = state, MESSAGE = pg_catalog.format('could not merge some chunks of hypertable "%s"', hypertable),
                DETAIL = pg_catalog.rtrim(pg_catalog.format('Last error: %s. %s', problem, details)), HINT = 'The other chunks were merged. Retry to merge the rest.';
        END IF;
        is_retry := true;
        PERFORM pg_catalog.pg_sleep(1);
    END LOOP;
END $$;

CREATE PROCEDURE orochi.merge_chunks(relation regclass, older_than anycompatible, chunk_time_interval anyelement DEFAULT NULL::interval, max_size text DEFAULT '256MB')
    LANGUAGE plpgsql AS $$
BEGIN
    CALL orochi_internal.merge_chunk_groups(relation,
        orochi_internal.chunk_merge_request(relation, older_than, chunk_time_interval, pg_catalog.pg_size_bytes(max_size), false), true);
END $$;
COMMENT ON PROCEDURE orochi.merge_chunks(regclass, anycompatible, anyelement, text) IS 'merges small old chunks of a hypertable into larger ones';

-- The request for a run of a merge policy; NULL if an integer time column has no current time yet.
CREATE FUNCTION orochi_internal.policy_merge_request(hypertable regclass, config jsonb) RETURNS text
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    max_bytes bigint := pg_size_bytes(COALESCE(config ->> 'max_size', '256MB'));
    cutoff bigint;
BEGIN
    PERFORM orochi_internal.check_age('merge_after', config -> 'merge_after');
    IF jsonb_typeof(config -> 'merge_after') <> 'number' THEN
        RETURN orochi_internal.chunk_merge_request(hypertable, (config ->> 'merge_after')::interval, config ->> 'chunk_time_interval', max_bytes, true);
    END IF;
    cutoff := orochi_internal.integer_ago(hypertable, config -> 'merge_after');
    RETURN CASE WHEN cutoff IS NOT NULL THEN orochi_internal.chunk_merge_request(hypertable, cutoff, config ->> 'chunk_time_interval', max_bytes, true) END;
END $$;

CREATE PROCEDURE orochi.policy_merge(job_id int, config jsonb)
    LANGUAGE plpgsql AS $$
DECLARE
    hypertable pg_catalog.regclass := orochi_internal.policy_hypertable(config);
BEGIN
    CALL orochi_internal.merge_chunk_groups(hypertable, orochi_internal.policy_merge_request(hypertable, config), false);
END $$;
COMMENT ON PROCEDURE orochi.policy_merge(int, jsonb) IS 'merges the small chunks of config.hypertable that are older than config.merge_after';

CREATE FUNCTION orochi.add_merge_policy(hypertable regclass, merge_after anycompatible, chunk_time_interval anyelement DEFAULT NULL::interval,
    max_size text DEFAULT '256MB', if_not_exists boolean DEFAULT false, schedule_interval interval DEFAULT '1 day', initial_start timestamptz DEFAULT NULL,
    timezone text DEFAULT NULL) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    config jsonb := jsonb_strip_nulls(jsonb_build_object('merge_after', orochi_internal.literal_age(merge_after::text),
        'chunk_time_interval', chunk_time_interval, 'max_size', max_size));
    is_new boolean;
    job int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    hypertable := orochi_internal.aggregate_storage(hypertable);
    PERFORM orochi_internal.policy_merge_request(hypertable, config);
    is_new := orochi_internal.policy_job('merge', hypertable) IS NULL;
    job := orochi_internal.add_policy('merge', hypertable, 'merge_after', config -> 'merge_after', if_not_exists, schedule_interval, initial_start, timezone);
    IF is_new THEN
        PERFORM orochi.alter_job(job, config => config);
    END IF;
    RETURN job;
END $$;
COMMENT ON FUNCTION orochi.add_merge_policy(regclass, anycompatible, anyelement, text, boolean, interval, timestamptz, text) IS
    'adds a policy that merges small old chunks into larger ones';

CREATE FUNCTION orochi.remove_merge_policy(hypertable regclass, if_exists boolean DEFAULT false) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('merge', hypertable, if_exists);
COMMENT ON FUNCTION orochi.remove_merge_policy(regclass, boolean) IS 'removes the merge policy of a hypertable';
