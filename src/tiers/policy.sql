-- What is wrong with the thresholds of a tiering policy; NULL if nothing is.
CREATE FUNCTION orochi_internal.thresholds_problem(thresholds jsonb) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
    RETURN CASE WHEN jsonb_typeof(thresholds) IS DISTINCT FROM 'object' THEN 'invalid thresholds'
        ELSE (SELECT format('invalid %s', t.key) FROM jsonb_each(thresholds) t
            WHERE t.key <> ALL ('{hot_threshold_hours,warm_threshold_days,cold_threshold_days,frozen_threshold_days,min_idle_seconds}') OR jsonb_typeof(t.value) <> 'number'
                OR t.value::numeric <> trunc(t.value::numeric)
                OR t.value::numeric NOT BETWEEN CASE WHEN t.key IN ('cold_threshold_days', 'frozen_threshold_days') THEN -1 ELSE 0 END
                    AND CASE t.key WHEN 'min_idle_seconds' THEN 10000000000 ELSE 1000000 END
            LIMIT 1) END;

-- Whether some of a chunk is in a warmer tier. Also true if the chunk is unreadable, which its move then reports.
CREATE FUNCTION orochi_internal.needs_move(chunk regclass, target text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tiers text[] := '{hot,warm,cold,frozen}';
BEGIN
    RETURN EXISTS (SELECT FROM orochi.tier_status(needs_move.chunk) s
        WHERE array_position(tiers, s.tier) < array_position(tiers, target) OR (target <> 'warm' AND s.tier = target AND s.stripes > s.cold_stripes));
EXCEPTION
    WHEN undefined_table THEN
        RETURN false;
    WHEN internal_error OR system_error THEN
        RETURN true;
END $$;

-- The chunks that a run of a tiering policy has to move, and where to. Thresholds that the policy does not have are those of the settings. Nothing is moved to a warmer tier.
CREATE FUNCTION orochi_internal.chunks_to_move(config jsonb) RETURNS TABLE (chunk regclass, tier text)
    LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    tiers text[] := '{hot,warm,cold,frozen}';
    days int[] := ARRAY(SELECT COALESCE((config -> 'thresholds' ->> name)::int, current_setting('orochi.' || name)::int)
        FROM unnest('{warm_threshold_days,cold_threshold_days,frozen_threshold_days}'::text[]) WITH ORDINALITY t (name, place) ORDER BY place);
    hot interval := make_interval(hours => COALESCE((config -> 'thresholds' ->> 'hot_threshold_hours')::int, current_setting('orochi.hot_threshold_hours')::int));
    min_idle interval := make_interval(secs => (config -> 'thresholds' ->> 'min_idle_seconds')::float8);
    active regclass[] := '{}';
BEGIN
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
        RETURN;
    END IF;
    -- Young chunks are observed too, so that their idle time is known when they come of age.
    IF min_idle > interval '0' THEN
        active := ARRAY(SELECT c.chunk FROM orochi.show_local_chunks(hypertable) c (chunk) WHERE (orochi.chunk_last_access(c.chunk) <= now() - min_idle) IS NOT TRUE);
    END IF;
    RETURN QUERY
        WITH wanted AS (
            SELECT c.chunk, max(p.place) AS place
            FROM generate_subscripts(days, 1) p (place),
                LATERAL orochi.show_local_chunks(hypertable, older_than => greatest(hot, make_interval(days => days[p.place]))) c (chunk)
            WHERE days[p.place] >= 0 AND c.chunk <> ALL (active) GROUP BY c.chunk)
        SELECT w.chunk, tiers[w.place + 1] FROM wanted w
        WHERE orochi_internal.needs_move(w.chunk, tiers[w.place + 1])
        ORDER BY w.place, w.chunk;
END $$;

-- Moves a chunk, unless it is gone. False if others use it.
CREATE FUNCTION orochi_internal.move_old_chunk(chunk regclass, tier text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
BEGIN
    PERFORM orochi.move_chunk_to_tier(chunk, tier);
    RETURN true;
EXCEPTION
    WHEN lock_not_available OR deadlock_detected THEN
        RETURN false;
    WHEN undefined_table THEN
        RETURN true;
END $$;

-- It commits, so it cannot have a search_path of its own: every name and operator has its schema.
CREATE PROCEDURE orochi.policy_tiering(job_id int, config jsonb)
    LANGUAGE plpgsql AS $$
DECLARE
    move pg_catalog.record;
    busy pg_catalog.int4 := 0;
    failures pg_catalog.text[];
    detail pg_catalog.text;
BEGIN
    FOR move IN SELECT m.chunk, m.tier FROM orochi_internal.chunks_to_move(config) m LOOP
        BEGIN
            IF NOT orochi_internal.move_old_chunk(move.chunk, move.tier) THEN
                busy := busy OPERATOR(pg_catalog.+) 1;
            END IF;
        EXCEPTION
            -- The object store would fail for every chunk, or the job has to yield to another command.
            WHEN connection_exception OR invalid_authorization_specification OR config_file_error OR undefined_object OR object_in_use THEN
                RAISE;
            WHEN OTHERS THEN
                GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
                failures := pg_catalog.array_cat(failures, ARRAY[[move.chunk::pg_catalog.text, SQLSTATE, SQLERRM, detail]]);
        END;
        COMMIT;
    END LOOP;
    PERFORM orochi_internal.report_skipped_chunks('move', config, busy, failures);
END $$;
COMMENT ON PROCEDURE orochi.policy_tiering(int, jsonb) IS 'moves the chunks of config.hypertable between storage tiers according to config.thresholds';

CREATE FUNCTION orochi.set_tiering_policy(hypertable regclass, hot_threshold_hours int DEFAULT NULL, warm_threshold_days int DEFAULT NULL,
    cold_threshold_days int DEFAULT NULL, frozen_threshold_days int DEFAULT NULL, schedule_interval interval DEFAULT '1 hour',
    initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET orochi.job_scope = node AS $$
DECLARE
    thresholds jsonb := jsonb_strip_nulls(jsonb_build_object('hot_threshold_hours', hot_threshold_hours, 'warm_threshold_days', warm_threshold_days,
        'cold_threshold_days', cold_threshold_days, 'frozen_threshold_days', frozen_threshold_days));
    problem text := orochi_internal.thresholds_problem(thresholds);
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = problem,
            HINT = 'Specify each threshold as a chunk age between 0 and 1000000. Use -1 to disable the cold or frozen tier.';
    END IF;
    -- Says what is wrong with the table before a job finds out.
    PERFORM orochi.show_local_chunks(hypertable, older_than => interval '0');
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi.set_tiering_policy(%L, %L, %L, %L, %L, %L, %L, %L)', hypertable, hot_threshold_hours,
        warm_threshold_days, cold_threshold_days, frozen_threshold_days, schedule_interval, to_jsonb(initial_start) #>> '{}', timezone));
    known := orochi_internal.policy_job('tiering', hypertable);
    IF known IS NULL THEN
        RETURN orochi.add_job('orochi.policy_tiering', schedule_interval, jsonb_build_object('thresholds', thresholds, 'hypertable', hypertable::oid::bigint),
            initial_start, timezone => timezone);
    END IF;
    PERFORM orochi.alter_job(known, schedule_interval => schedule_interval, config => jsonb_build_object('thresholds', thresholds));
    RETURN known;
END $$;
COMMENT ON FUNCTION orochi.set_tiering_policy(regclass, int, int, int, int, interval, timestamptz, text) IS
    'sets a policy that moves chunks to colder storage tiers as they age, and returns its job ID';

CREATE FUNCTION orochi.set_idle_tiering_policy(hypertable regclass, min_idle interval, hot_threshold_hours int DEFAULT NULL, warm_threshold_days int DEFAULT NULL,
    cold_threshold_days int DEFAULT NULL, frozen_threshold_days int DEFAULT NULL, schedule_interval interval DEFAULT '1 hour',
    initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET orochi.job_scope = node AS $$
DECLARE
    idle jsonb := jsonb_build_object('min_idle_seconds', ceil(extract(epoch FROM min_idle)));
    job int;
BEGIN
    IF orochi_internal.thresholds_problem(idle) IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'invalid min_idle', HINT = 'Use an interval between 0 and 300 years.';
    END IF;
    job := orochi.set_tiering_policy(hypertable, hot_threshold_hours, warm_threshold_days, cold_threshold_days, frozen_threshold_days, schedule_interval,
        initial_start, timezone);
    PERFORM orochi.alter_job(job, config => jsonb_build_object('thresholds', (j.config -> 'thresholds') || idle)) FROM orochi.jobs j WHERE j.job_id = job;
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi.set_idle_tiering_policy(%L, %L, %L, %L, %L, %L, %L)', hypertable, min_idle,
        hot_threshold_hours, warm_threshold_days, cold_threshold_days, frozen_threshold_days, schedule_interval));
    RETURN job;
END $$;
COMMENT ON FUNCTION orochi.set_idle_tiering_policy(regclass, interval, int, int, int, int, interval, timestamptz, text) IS
    'like set_tiering_policy, but moves only chunks that have not been accessed for min_idle';

CREATE FUNCTION orochi.remove_tiering_policy(hypertable regclass, if_exists boolean DEFAULT false) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('tiering', hypertable, if_exists);
COMMENT ON FUNCTION orochi.remove_tiering_policy(regclass, boolean) IS 'removes the tiering policy of a hypertable; chunks stay in their current tiers';
