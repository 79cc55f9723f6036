\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

COMMENT ON FUNCTION orochi.set_part_schema(regclass, text) IS 'keeps the chunks and shards of a table in another schema, or with NULL in the default one';

CREATE FUNCTION orochi_internal.remote_chunks(hypertable regclass) RETURNS SETOF json
    LANGUAGE c STABLE STRICT ROWS 10 AS 'MODULE_PATHNAME', 'remote_chunks_wrapper';

CREATE FUNCTION orochi_internal.remote_chunk(name text) RETURNS regclass
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'remote_chunk_wrapper';

CREATE FUNCTION orochi_internal.whole_table(relation regclass, caller text) RETURNS regclass
    LANGUAGE c STABLE STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'whole_table_wrapper';

CREATE FUNCTION orochi_internal.remote_tier_transitions() RETURNS SETOF json
    LANGUAGE c STABLE ROWS 100 AS 'MODULE_PATHNAME', 'remote_tier_transitions_wrapper';

CREATE FUNCTION orochi.show_local_chunks(relation regclass, older_than "any" DEFAULT NULL, newer_than "any" DEFAULT NULL,
    created_before "any" DEFAULT NULL, created_after "any" DEFAULT NULL)
RETURNS SETOF regclass STABLE PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', 'show_local_chunks_wrapper';
COMMENT ON FUNCTION orochi.show_local_chunks(regclass, "any", "any", "any", "any") IS 'lists the chunks of a hypertable that this node has, in time order';

CREATE FUNCTION orochi_internal.leaf_sizes(relation regclass)
    RETURNS TABLE (chunk regclass, table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT c.oid::regclass, s.main, s.indexes, greatest(s.total - s.main - s.indexes, 0), s.total
    FROM orochi_internal.leaves(relation) l JOIN pg_catalog.pg_class c ON c.oid = l LEFT JOIN pg_catalog.pg_am a ON a.oid = c.relam,
        LATERAL (SELECT least(COALESCE(pg_catalog.pg_relation_size(c.oid), 0), CASE a.amname WHEN 'columnar' THEN current_setting('block_size')::bigint END) AS main,
            COALESCE(pg_catalog.pg_indexes_size(c.oid), 0) AS indexes, COALESCE(pg_catalog.pg_total_relation_size(c.oid), 0) AS total) s
    ORDER BY c.relname, c.oid;
END;

CREATE OR REPLACE FUNCTION orochi.chunks_detailed_size(hypertable regclass)
    RETURNS TABLE (chunk regclass, table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE PARALLEL RESTRICTED
BEGIN ATOMIC
    SELECT * FROM orochi_internal.leaf_sizes(orochi_internal.whole_table(orochi_internal.aggregate_storage(hypertable), 'chunks_detailed_size'));
END;

CREATE OR REPLACE FUNCTION orochi.hypertable_detailed_size(hypertable regclass)
    RETURNS TABLE (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT s.* FROM pg_catalog.pg_class t,
        LATERAL (SELECT COALESCE(sum(s.table_bytes), 0)::bigint, COALESCE(sum(s.index_bytes), 0)::bigint, COALESCE(sum(s.toast_bytes), 0)::bigint,
            COALESCE(sum(s.total_bytes), 0)::bigint
            FROM (SELECT c.table_bytes, c.index_bytes, c.toast_bytes, c.total_bytes FROM orochi_internal.leaf_sizes(hypertable) c
                UNION ALL SELECT r.* FROM orochi_internal.remote_sizes(orochi_internal.aggregate_storage(hypertable), true) remote,
                    json_to_record(remote) r (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)) s) s
    WHERE t.oid = hypertable;
END;

CREATE FUNCTION orochi.local_shards(table_name regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE STRICT ROWS 10
BEGIN ATOMIC
    SELECT t.relid FROM pg_catalog.pg_partition_tree(table_name) t JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = t.parentrelid
        JOIN pg_catalog.pg_seclabel l ON l.objoid = p.partrelid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0
        WHERE p.partstrat = 'h' AND l.provider = 'orochi_cluster' AND l.label NOT LIKE 'shards=1, rows=%'
    UNION ALL
    SELECT table_name WHERE COALESCE((SELECT l.label = 'reference' OR l.label LIKE 'shards=1, rows=here%' FROM pg_catalog.pg_seclabel l
        WHERE l.objoid = table_name AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'), true);
END;
COMMENT ON FUNCTION orochi.local_shards(regclass) IS 'the shards of a table that this node has, or the table itself if it has no shards and its rows are here';

CREATE OR REPLACE VIEW orochi.hypertables AS
    SELECT c.oid::regclass AS hypertable, a.attname AS time_column, a.atttypid::regtype AS time_type,
        CASE WHEN l.value ~ 'months' THEN l.value::interval::text
            WHEN a.atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype)
                THEN justify_hours(make_interval(secs => l.value::numeric::float8 / 1000000))::text
            WHEN a.atttypid = 'uuid'::regtype THEN justify_hours(make_interval(secs => l.value::numeric::float8 / 1000))::text
            WHEN a.atttypid = 'date'::regtype THEN make_interval(days => l.value::int)::text
            ELSE l.value END AS chunk_time_interval,
        l.method AS chunk_access_method, l.now AS integer_now_func,
        (SELECT count(*) FROM orochi_internal.chunks_of(c.oid)) + (SELECT count(*) FROM orochi_internal.remote_chunks(c.oid)) AS chunks
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid
    JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'r' THEN p.partattrs[0] ELSE (SELECT min(s.objsubid) FROM pg_catalog.pg_seclabel s
        WHERE s.objoid = c.oid AND s.classoid = 'pg_catalog.pg_class'::regclass AND s.objsubid > 0 AND s.provider = 'orochi_hypertable') END
    JOIN LATERAL (SELECT substring(s.label FROM 'chunk_time_interval=([^,]*)') AS value, substring(s.label FROM 'chunk_access_method=([^,]*)') AS method, substring(s.label FROM 'integer_now_func=([^,]*)') AS now
        FROM pg_catalog.pg_seclabel s
        WHERE s.objoid = c.oid AND s.classoid = 'pg_catalog.pg_class'::regclass AND s.objsubid = 0 AND s.provider = 'orochi_hypertable') l ON true;

CREATE VIEW orochi.local_chunks AS
    SELECT h.hypertable, c.oid::regclass AS chunk, trim(both '''' from b.range[1]) AS range_start, trim(both '''' from b.range[2]) AS range_end,
        m.amname AS access_method, timestamptz '2000-01-01 00:00+00' + substr(l.label, 12)::bigint * interval '1 microsecond' AS created_at
    FROM orochi.hypertables h
    CROSS JOIN LATERAL orochi_internal.chunks_of(h.hypertable) i
    JOIN pg_catalog.pg_class c ON c.oid = i
    LEFT JOIN pg_catalog.pg_am m ON m.oid = c.relam
    LEFT JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0
        AND l.provider = 'orochi_hypertable' AND l.label LIKE 'created_at=%'
    CROSS JOIN LATERAL (SELECT regexp_match(pg_get_expr(c.relpartbound, c.oid), E'FROM \\((.*)\\) TO \\((.*)\\)') AS range) b;
COMMENT ON VIEW orochi.local_chunks IS 'the chunks of hypertables that this node has';
GRANT SELECT ON orochi.local_chunks TO PUBLIC;

CREATE OR REPLACE VIEW orochi.chunks AS
    TABLE orochi.local_chunks
    UNION ALL
    SELECT h.hypertable, orochi_internal.remote_chunk(r ->> 'chunk'), r ->> 'range_start', r ->> 'range_end', (r ->> 'access_method')::name,
        (r ->> 'created_at')::timestamptz
    FROM orochi.hypertables h CROSS JOIN LATERAL orochi_internal.remote_chunks(h.hypertable) r;

CREATE OR REPLACE VIEW orochi.tier_transitions AS
    SELECT t.transition_id, t.chunk_name AS chunk, t.from_tier, t.to_tier, t.moved_at, t.moved_by, t.stripes, t.bytes
    FROM orochi_internal.tier_transition t LEFT JOIN pg_catalog.pg_class c ON c.oid = t.chunk
    WHERE pg_catalog.pg_has_role('pg_monitor', 'USAGE') OR pg_catalog.pg_has_role(c.relowner, 'USAGE')
    UNION ALL
    SELECT t.* FROM orochi_internal.remote_tier_transitions() r,
        json_to_record(r) t (transition_id bigint, chunk text, from_tier text, to_tier text, moved_at timestamptz, moved_by name, stripes int, bytes bigint);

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
        PERFORM orochi.show_local_chunks(hypertable);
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

CREATE OR REPLACE FUNCTION orochi_internal.old_chunks(hypertable regclass, age jsonb) RETURNS SETOF regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ago bigint;
BEGIN
    IF jsonb_typeof(age) = 'number' THEN
        ago := orochi_internal.integer_ago(hypertable, age);
        RETURN QUERY SELECT c FROM orochi.show_local_chunks(hypertable, older_than => ago) c WHERE ago IS NOT NULL;
    ELSE
        RETURN QUERY SELECT orochi.show_local_chunks(hypertable, older_than => (age #>> '{}')::interval);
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
        RETURN QUERY SELECT orochi.show_local_chunks(hypertable, created_before => (config ->> option)::interval);
    ELSE
        RETURN QUERY SELECT orochi_internal.old_chunks(hypertable, config -> option);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.chunks_to_move(config jsonb) RETURNS TABLE (chunk regclass, tier text)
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

CREATE OR REPLACE FUNCTION orochi.set_tiering_policy(hypertable regclass, hot_threshold_hours int DEFAULT NULL, warm_threshold_days int DEFAULT NULL,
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
