-- The refresh policy of a continuous aggregate is a policy of its storage. In a cluster every node has the job, and whichever runs first does the work.

CREATE FUNCTION orochi_internal.owned_aggregate_storage(continuous_aggregate regclass) RETURNS regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.require_owner(continuous_aggregate);
    IF orochi_internal.aggregate_storage(continuous_aggregate) = continuous_aggregate THEN
        RAISE wrong_object_type USING MESSAGE = format('"%s" is not a continuous aggregate', continuous_aggregate);
    END IF;
    RETURN orochi_internal.aggregate_storage(continuous_aggregate);
END $$;

-- One end of a policy's window, as a literal of the time column; NULL if it is unbounded.
CREATE FUNCTION orochi_internal.refresh_bound(hypertable regclass, age jsonb) RETURNS text
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET DateStyle = ISO AS $$
DECLARE
    is_integer boolean := (SELECT h.time_type = ANY ('{int2, int4, int8}'::regtype[]) FROM orochi.hypertables h WHERE h.hypertable = refresh_bound.hypertable);
BEGIN
    IF age = 'null' THEN
        RETURN NULL;
    ELSIF is_integer AND jsonb_typeof(age) = 'number' THEN
        RETURN orochi_internal.integer_ago(hypertable, age);
    ELSIF NOT is_integer AND jsonb_typeof(age) = 'string' THEN
        RETURN now() - (age #>> '{}')::interval;
    END IF;
    RAISE invalid_parameter_value USING MESSAGE = format('invalid refresh offset %s for hypertable "%s"', age, hypertable),
        HINT = 'Use a number for an integer time column, and an interval for any other.';
END $$;

-- The arguments of refresh_continuous_aggregate for a policy's config; no row if the aggregate is gone.
CREATE FUNCTION orochi_internal.refresh_arguments(config jsonb) RETURNS TABLE (view regclass, window_start text, window_end text, options jsonb)
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT continuous_aggregate, orochi_internal.refresh_bound(hypertable, config -> 'start_offset'), orochi_internal.refresh_bound(hypertable, config -> 'end_offset'),
        config - '{hypertable, start_offset, end_offset, default}'::text[] || CASE WHEN config ? 'default' THEN jsonb '{"skip_real_time_buckets": true}' ELSE '{}' END
    FROM orochi.continuous_aggregates WHERE storage = orochi_internal.policy_hypertable(config);
END;

-- It commits, so it cannot set search_path: every name is qualified.
CREATE PROCEDURE orochi.policy_refresh_continuous_aggregate(job_id int, config jsonb)
    LANGUAGE plpgsql AS $$
DECLARE
    wanted pg_catalog.record;
BEGIN
    SELECT * INTO wanted FROM orochi_internal.refresh_arguments(config);
    IF FOUND THEN
        CALL orochi.refresh_continuous_aggregate(wanted.view, wanted.window_start, wanted.window_end, false, wanted.options);
    END IF;
END $$;
COMMENT ON PROCEDURE orochi.policy_refresh_continuous_aggregate IS 'refreshes the continuous aggregate that is stored in config.hypertable';

CREATE FUNCTION orochi_internal.add_refresh_policy(continuous_aggregate regclass, config jsonb, schedule_interval interval, if_not_exists boolean,
    initial_start timestamptz, timezone text) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET orochi.job_scope = node AS $$
DECLARE
    storage regclass := orochi_internal.owned_aggregate_storage(continuous_aggregate);
    known int := orochi_internal.policy_job('refresh_continuous_aggregate', storage);
    bound jsonb := config || jsonb_build_object('hypertable', storage::oid::bigint);
BEGIN
    PERFORM * FROM orochi_internal.refresh_arguments(bound);
    IF (CASE jsonb_typeof(config -> 'start_offset') WHEN 'number' THEN (config ->> 'start_offset')::numeric <= (config ->> 'end_offset')::numeric
        WHEN 'string' THEN (config ->> 'start_offset')::interval <= (config ->> 'end_offset')::interval END)
    THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the refresh window is empty', HINT = 'start_offset must be greater than end_offset.';
    ELSIF least((config ->> 'buckets_per_batch')::int, (config ->> 'max_batches_per_execution')::int) < 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'buckets_per_batch and max_batches_per_execution must not be negative';
    END IF;
    PERFORM orochi_internal.run_on_others(storage, format('SELECT orochi_internal.add_refresh_policy(%L, %L, %L, %L, %L, %L)', continuous_aggregate, config,
        schedule_interval, if_not_exists, to_jsonb(initial_start) #>> '{}', timezone));
    IF (SELECT j.config ? 'default' FROM orochi.jobs j WHERE j.job_id = known) THEN
        PERFORM orochi.delete_job(known);
    ELSIF known IS NOT NULL AND if_not_exists THEN
        RETURN known;
    ELSIF known IS NOT NULL THEN
        RAISE duplicate_object USING MESSAGE = format('continuous aggregate "%s" already has a refresh policy', continuous_aggregate),
            HINT = 'Remove it with orochi.remove_continuous_aggregate_policy().';
    END IF;
    RETURN orochi.add_job('orochi.policy_refresh_continuous_aggregate', schedule_interval, bound, initial_start, timezone => timezone);
END $$;

CREATE FUNCTION orochi.add_continuous_aggregate_policy(continuous_aggregate regclass, start_offset "any", end_offset "any", schedule_interval interval,
    if_not_exists boolean DEFAULT false, initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, include_tiered_data boolean DEFAULT NULL,
    buckets_per_batch int DEFAULT NULL, max_batches_per_execution int DEFAULT NULL, refresh_newest_first boolean DEFAULT NULL) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'add_continuous_aggregate_policy_wrapper';
COMMENT ON FUNCTION orochi.add_continuous_aggregate_policy IS 'refreshes a window of a continuous aggregate on a schedule, instead of the default policy';

-- TimescaleDB has both names for the flag.
CREATE FUNCTION orochi.remove_continuous_aggregate_policy(continuous_aggregate regclass, if_not_exists boolean DEFAULT false, if_exists boolean DEFAULT NULL) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('refresh_continuous_aggregate', orochi_internal.owned_aggregate_storage(continuous_aggregate), COALESCE(if_exists, if_not_exists));
COMMENT ON FUNCTION orochi.remove_continuous_aggregate_policy IS 'removes the refresh policy of a continuous aggregate';
