\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION orochi_internal.fix_script_settings() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'fix_script_settings_wrapper';
SELECT orochi_internal.fix_script_settings();
DROP FUNCTION orochi_internal.fix_script_settings();

CREATE FUNCTION orochi_internal.snapshot_request(request text) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'snapshot_request_wrapper';

-- Replacements for the functions that describe the client's backend or its transaction. The second argument provides the result type.
CREATE FUNCTION orochi_internal.redirected_stable(builtin cstring, result anyelement, subject bigint, argument text) RETURNS anyelement
    STABLE LANGUAGE c AS 'MODULE_PATHNAME', 'redirected_state_wrapper';
CREATE FUNCTION orochi_internal.redirected_volatile(builtin cstring, result anyelement, subject bigint, argument text) RETURNS anyelement
    LANGUAGE c AS 'MODULE_PATHNAME', 'redirected_state_wrapper';
CREATE FUNCTION orochi_internal.redirected_snapshot(builtin cstring, result anyelement, subject bigint, argument text) RETURNS anyelement
    STABLE LANGUAGE c AS 'MODULE_PATHNAME', 'redirected_state_wrapper';
CREATE FUNCTION orochi_internal.trigger_table_on_owner(number bigint, stored_in oid) RETURNS bigint
    STABLE STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'trigger_table_on_owner_wrapper';

CREATE FUNCTION orochi_internal.commit_timestamp(transaction xid) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'commit_timestamp_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.commit_timestamp(xid) FROM PUBLIC;

CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz, origin timestamptz) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, origin)
        ELSE orochi_internal.time_bucket_months(bucket_width, ts AT TIME ZONE 'Etc/UTC', origin AT TIME ZONE 'Etc/UTC') AT TIME ZONE 'Etc/UTC' END;
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, timestamptz '2000-01-03 00:00+00')
        ELSE orochi_internal.time_bucket_months(bucket_width, ts AT TIME ZONE 'Etc/UTC', timestamp '2000-01-01') AT TIME ZONE 'Etc/UTC' END;
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz, "offset" interval) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0'
            THEN date_bin(bucket_width, ts, (timestamp '2000-01-03' + "offset") AT TIME ZONE 'Etc/UTC')
        ELSE orochi_internal.time_bucket_months(bucket_width, ts AT TIME ZONE 'Etc/UTC', timestamp '2000-01-01', "offset") AT TIME ZONE 'Etc/UTC' END;

CREATE FUNCTION orochi.columnar_set_index_format(table_name regclass, index_format text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'columnar_set_index_format_wrapper';
COMMENT ON FUNCTION orochi.columnar_set_index_format(regclass, text) IS 'chooses whether the B-trees of a columnar table or hypertable are built packed or dense';

CREATE OR REPLACE FUNCTION orochi_internal.refresh_arguments(config jsonb) RETURNS TABLE (view regclass, window_start text, window_end text, options jsonb)
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT continuous_aggregate, orochi_internal.refresh_bound(hypertable, config -> 'start_offset'), orochi_internal.refresh_bound(hypertable, config -> 'end_offset'),
        config - '{hypertable, start_offset, end_offset, default}'::text[] || CASE WHEN config ? 'default' THEN jsonb '{"skip_real_time_buckets": true}' ELSE '{}' END
    FROM orochi.continuous_aggregates WHERE storage = orochi_internal.policy_hypertable(config);
END;

CREATE FUNCTION orochi.total_compression_ratio(relation regclass) RETURNS float8
    LANGUAGE sql STRICT
    RETURN (SELECT sum(s.uncompressed_bytes + s.index_bytes + COALESCE(s.saved_index_bytes, 0))::float8 / nullif(sum(s.stored_bytes + s.index_bytes), 0)::float8
        FROM json_to_recordset(convert_from(orochi_internal.chunk_storage(orochi_internal.aggregate_storage(relation), true), 'UTF8')::json)
            s (uncompressed_bytes bigint, stored_bytes bigint, index_bytes bigint, saved_index_bytes bigint));
COMMENT ON FUNCTION orochi.total_compression_ratio(regclass) IS 'uncompressed size of a table and its indexes divided by their stored size';

CREATE OR REPLACE FUNCTION orochi_internal.compress_old_chunk(chunk regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
BEGIN
    PERFORM orochi.compress_chunk(chunk, recompress => true);
    RETURN true;
EXCEPTION
    WHEN lock_not_available OR deadlock_detected THEN
        RETURN false;
    WHEN undefined_table THEN
        RETURN true;
END $$;

CREATE FUNCTION orochi_internal.resharding_step(step text) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'resharding_step_wrapper';

CREATE FUNCTION orochi.create_distributed_table_concurrently(table_name regclass, distribution_column text, shard_count int DEFAULT NULL,
        colocate_with text DEFAULT 'default', wait boolean DEFAULT true) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_distributed_table_concurrently_wrapper';
COMMENT ON FUNCTION orochi.create_distributed_table_concurrently IS 'distributes a table, and those that foreign keys link with it, during reads and writes';

CREATE FUNCTION orochi.split_shards(table_name regclass, shard_count int, wait boolean DEFAULT true) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'split_shards_wrapper';
COMMENT ON FUNCTION orochi.split_shards IS 'multiplies the shard count of a table, and of all co-located tables, during reads and writes';

REVOKE EXECUTE ON FUNCTION orochi_internal.resharding_step, orochi.create_distributed_table_concurrently, orochi.split_shards FROM PUBLIC;

CREATE FUNCTION orochi.create_distributed_function(function_name regprocedure, distribution_arg_name text DEFAULT NULL, colocate_with regclass DEFAULT NULL)
    RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'create_distributed_function_wrapper';
COMMENT ON FUNCTION orochi.create_distributed_function(regprocedure, text, regclass) IS 'runs the calls of a function or procedure on the node that has the shard of one argument';

-- It reads damaged pages in subtransactions.
ALTER FUNCTION orochi.columnar_check(regclass) PARALLEL UNSAFE;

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
CREATE OR REPLACE FUNCTION orochi_internal.bind_policy() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    option text := CASE NEW.proc WHEN 'orochi.policy_retention' THEN orochi_internal.age_option('drop', NEW.config)
        WHEN 'orochi.policy_compression' THEN orochi_internal.age_option('compress', NEW.config)
        WHEN 'orochi.policy_merge' THEN 'merge_after'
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

-- Earlier scripts used the session's default_table_access_method.
DO $$
DECLARE
    internal regclass;
BEGIN
    FOR internal IN SELECT c.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_am a ON a.oid = c.relam
        JOIN pg_catalog.pg_depend d ON d.classid = c.tableoid AND d.objid = c.oid AND d.deptype = 'e'
        WHERE c.relnamespace = 'orochi_internal'::regnamespace AND c.relkind = 'r' AND a.amname <> 'heap' ORDER BY c.oid
    LOOP
        EXECUTE format('ALTER TABLE %s SET ACCESS METHOD heap', internal);
    END LOOP;
END $$;

-- These lost their backslashes if an earlier script ran without standard_conforming_strings.
ALTER TABLE orochi_internal.mirror ADD ignored_definitions text[], ADD shared_definitions text;
CREATE FUNCTION orochi.ignore_mirror_definitions(name text, patterns text[]) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'ignore_mirror_definitions_wrapper';
COMMENT ON FUNCTION orochi.ignore_mirror_definitions IS 'sets the definitions that may differ between a mirror and its source';
CREATE OR REPLACE VIEW orochi_internal.local_mirror_tables AS
    SELECT m.name AS mirror, format('%I.%I', t.source ->> 'schema', t.source ->> 'name') AS source_table,
        (SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_catalog.pg_class WHERE oid = t.target) AS target,
        CASE WHEN t.state = 'ready' AND t.problem IS NOT NULL THEN 'differs'
            WHEN t.state = 'copying' AND t.problem IS NOT NULL THEN lower(split_part(t.problem, ':', 1)) ELSE t.state END AS status,
        t.rows_copied + coalesce((SELECT tuples_processed FROM pg_catalog.pg_stat_progress_copy WHERE pid = m.pid AND relid = t.target AND t.state <> 'ready'), 0) AS rows_copied,
        (t.definition ->> 'estimated_rows')::bigint AS rows_estimated, t.verified_at, CASE WHEN pg_has_role(m.owner, 'USAGE') THEN t.problem END AS detail
    FROM orochi_internal.mirror m JOIN orochi_internal.mirror_table t USING (mirror_id) WHERE m.state <> 'cut over';

CREATE OR REPLACE VIEW orochi.distributed_tables AS
    SELECT c.oid::regclass AS table_name, a.attname AS distribution_column, substring(l.label FROM E'^shards=(\\d+)')::int AS shard_count,
        substring(l.label FROM ', group=(.*)') AS colocation_group, pg_catalog.pg_get_userbyid(c.relowner) AS owner
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
    LEFT JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid AND l.label NOT LIKE 'shards=1, rows=%'
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'h' THEN p.partattrs[0]
        ELSE (SELECT max(k.objsubid) FROM pg_catalog.pg_seclabel k WHERE k.objoid = c.oid AND k.classoid = l.classoid AND k.provider = l.provider) END;
CREATE OR REPLACE VIEW orochi.chunks AS
    SELECT h.hypertable, c.oid::regclass AS chunk, trim(both '''' from b.range[1]) AS range_start, trim(both '''' from b.range[2]) AS range_end,
        m.amname AS access_method, timestamptz '2000-01-01 00:00+00' + substr(l.label, 12)::bigint * interval '1 microsecond' AS created_at
    FROM orochi.hypertables h
    CROSS JOIN LATERAL orochi_internal.chunks_of(h.hypertable) i
    JOIN pg_catalog.pg_class c ON c.oid = i
    LEFT JOIN pg_catalog.pg_am m ON m.oid = c.relam
    LEFT JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0
        AND l.provider = 'orochi_hypertable' AND l.label LIKE 'created_at=%'
    CROSS JOIN LATERAL (SELECT regexp_match(pg_get_expr(c.relpartbound, c.oid), E'FROM \\((.*)\\) TO \\((.*)\\)') AS range) b;
CREATE OR REPLACE FUNCTION orochi_internal.local_shards(table_name regclass) RETURNS TABLE (shard int, part regclass, rows bigint, bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT (regexp_match(pg_get_expr(c.relpartbound, c.oid), E'remainder (\\d+)'))[1]::int, c.oid::regclass, orochi.approximate_row_count(c.oid::regclass),
        orochi.hypertable_size(c.oid::regclass)
    FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid WHERE i.inhparent = table_name;
END;
CREATE OR REPLACE FUNCTION orochi_internal.literal_age(age text) RETURNS jsonb
    LANGUAGE sql STABLE
    RETURN CASE WHEN age ~ E'^\\s*[-+]?\\d+\\s*$' THEN to_jsonb(age::bigint) ELSE to_jsonb(age::interval) END;

-- Policies continue after a chunk has failed.
CREATE FUNCTION orochi_internal.report_skipped_chunks(action text, config jsonb, busy int, failures text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
BEGIN
    IF failures IS NOT NULL THEN
        RAISE USING ERRCODE = failures[1][2],
            MESSAGE = format('could not %s %s chunks of hypertable "%s": %s', action, array_length(failures, 1), hypertable, failures[1][3]),
            DETAIL = ltrim(format('%s The failed chunks include %s.', failures[1][4], array_to_string(failures[1:20][1:1], ', '))),
            HINT = 'The policy has continued with the other chunks. Fix the error, or drop the failed chunks.';
    ELSIF busy > 0 THEN
        RAISE lock_not_available USING MESSAGE = format('could not %s %s chunks of hypertable "%s" because they are in use by other sessions', action, busy, hypertable);
    END IF;
END $$;
CREATE OR REPLACE PROCEDURE orochi.policy_compression(job_id int, config jsonb)
    LANGUAGE plpgsql AS $$
DECLARE
    chunk pg_catalog.regclass;
    busy pg_catalog.int4 := 0;
    failures pg_catalog.text[];
    detail pg_catalog.text;
BEGIN
    FOR chunk IN SELECT orochi_internal.chunks_to_compress(config) LOOP
        BEGIN
            IF NOT orochi_internal.compress_old_chunk(chunk) THEN
                busy := busy OPERATOR(pg_catalog.+) 1;
            END IF;
        EXCEPTION
            WHEN OTHERS THEN
                GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
                failures := pg_catalog.array_cat(failures, ARRAY[[chunk::pg_catalog.text, SQLSTATE, SQLERRM, detail]]);
        END;
        COMMIT;
    END LOOP;
    PERFORM orochi_internal.report_skipped_chunks('compress', config, busy, failures);
END $$;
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
        active := ARRAY(SELECT c.chunk FROM orochi.show_chunks(hypertable) c (chunk) WHERE (orochi.chunk_last_access(c.chunk) <= now() - min_idle) IS NOT TRUE);
    END IF;
    RETURN QUERY
        WITH wanted AS (
            SELECT c.chunk, max(p.place) AS place
            FROM generate_subscripts(days, 1) p (place),
                LATERAL orochi.show_chunks(hypertable, older_than => greatest(hot, make_interval(days => days[p.place]))) c (chunk)
            WHERE days[p.place] >= 0 AND c.chunk <> ALL (active) GROUP BY c.chunk)
        SELECT w.chunk, tiers[w.place + 1] FROM wanted w
        WHERE orochi_internal.needs_move(w.chunk, tiers[w.place + 1])
        ORDER BY w.place, w.chunk;
END $$;
CREATE OR REPLACE PROCEDURE orochi.policy_tiering(job_id int, config jsonb)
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

-- Schedules recover after a clock correction.
CREATE FUNCTION orochi_internal.follow_clock() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    moment timestamptz := clock_timestamp();
    known record;
    job orochi_internal.job;
    step interval;
    zone text;
BEGIN
    FOR known IN SELECT j AS job, l.seen FROM orochi_internal.job j, LATERAL (SELECT greatest(r.started_at, r.finished_at) AS seen
            FROM orochi_internal.job_run r WHERE r.job_id = j.job_id ORDER BY r.started_at DESC LIMIT 1) l
        WHERE l.seen > clock_timestamp() + interval '1 second' FOR UPDATE OF j SKIP LOCKED
    LOOP
        job := known.job;
        step := make_interval(secs => extract(epoch FROM known.seen - moment));
        UPDATE orochi_internal.job_run r SET started_at = CASE WHEN r.started_at > moment THEN r.started_at - step ELSE r.started_at END,
            finished_at = CASE WHEN r.finished_at IS NOT NULL THEN
                greatest(r.finished_at - step, r.started_at - CASE WHEN r.started_at > moment THEN step ELSE '0' END) END
            WHERE r.job_id = job.job_id AND greatest(r.started_at, r.finished_at) > moment;
        BEGIN
            CONTINUE WHEN job.initial_start > known.seen OR job.next_start > orochi_internal.next_start(job, known.seen + interval '5 seconds');
            -- After a smaller step, a fixed schedule would only repeat its last start.
            IF step >= job.schedule_interval OR NOT job.fixed_schedule THEN
                IF job.initial_start > moment THEN
                    zone := CASE WHEN date_trunc('day', job.schedule_interval) = job.schedule_interval THEN job.timezone ELSE 'UTC' END;
                    job.initial_start := (job.initial_start AT TIME ZONE zone - job.schedule_interval
                        * ceil(extract(epoch FROM job.initial_start - moment) / extract(epoch FROM job.schedule_interval))) AT TIME ZONE zone;
                END IF;
                job.next_start := least(job.next_start, orochi_internal.next_start(job, moment));
            END IF;
            UPDATE orochi_internal.job j SET initial_start = job.initial_start,
                next_start = least(job.next_start, CASE WHEN job.failures > 0 THEN moment + job.retry_period END) WHERE j.job_id = job.job_id;
        EXCEPTION WHEN data_exception THEN
            -- An unknown time zone must not keep all jobs from running.
            NULL;
        END;
    END LOOP;
END $$;
REVOKE EXECUTE ON FUNCTION orochi_internal.follow_clock() FROM PUBLIC;

CREATE OR REPLACE FUNCTION orochi_internal.end_lost_runs() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known record;
BEGIN
    FOR known IN SELECT r.*, j.max_runtime, EXISTS (SELECT FROM pg_stat_activity a
            WHERE a.pid = r.pid AND a.backend_type = 'orochi job' AND a.datname = current_database())
            AND NOT EXISTS (SELECT FROM orochi_internal.job_run n WHERE n.status = 'running' AND n.pid = r.pid AND n.run_id > r.run_id) AS alive
        FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id) WHERE r.status IN ('starting', 'running') FOR UPDATE OF j SKIP LOCKED
    LOOP
        IF known.status = 'starting' AND known.started_at < clock_timestamp() - interval '1 minute' THEN
            PERFORM orochi_internal.end_run(known.run_id, '57P03', 'job worker failed to start', 'See the server log for details.');
        ELSIF NOT known.alive AND (known.status = 'running' OR pg_postmaster_start_time() BETWEEN known.started_at AND clock_timestamp()) THEN
            PERFORM orochi_internal.end_run(known.run_id, '57P01', 'job worker exited before the job finished', NULL);
        ELSIF known.status = 'running' AND known.max_runtime > interval '0' AND clock_timestamp() - known.started_at > known.max_runtime THEN
            PERFORM pg_terminate_backend(known.pid);
            PERFORM orochi_internal.end_run(known.run_id, '57014', format('job exceeded max_runtime (%s)', known.max_runtime), NULL);
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.schedule(OUT run bigint, OUT owner oid) RETURNS record
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    due orochi_internal.job;
    may_connect boolean;
BEGIN
    -- Policies go with their hypertable.
    DELETE FROM orochi_internal.job j WHERE j.job_id IN (SELECT g.job_id FROM orochi_internal.job g
        WHERE g.hypertable IS NOT NULL AND pg_table_is_visible(g.hypertable) IS NULL FOR UPDATE SKIP LOCKED);
    PERFORM orochi_internal.follow_clock();
    PERFORM orochi_internal.end_lost_runs();
    LOOP
        SELECT * INTO due FROM orochi_internal.next_job();
        IF due.job_id IS NULL THEN
            RETURN;
        END IF;
        INSERT INTO orochi_internal.job_run (job_id, status) VALUES (due.job_id, 'starting') RETURNING run_id INTO run;
        owner := orochi_internal.job_owner(due);
        may_connect := (SELECT r.rolcanlogin FROM pg_roles r WHERE r.oid = owner);
        IF may_connect THEN
            RETURN;
        ELSIF due.hypertable IS NOT NULL THEN
            owner := 0;
            RETURN;
        END IF;
        PERFORM orochi_internal.end_run(run, '28000', CASE WHEN may_connect IS NULL THEN 'job owner does not exist'
            ELSE format('job owner "%s" is not permitted to log in', pg_get_userbyid(owner)) END, NULL);
        run := NULL;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.pipeline_to_start(OUT pipeline bigint, OUT role oid) RETURNS record
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOOP
        -- One whose process keeps ending is not started all the time. A longer delay means that the clock was set back.
        UPDATE orochi_internal.pipeline p SET next_start = clock_timestamp() + interval '3 seconds'
            WHERE p.pipeline_id = (SELECT s.pipeline_id FROM orochi_internal.pipeline s
                WHERE s.state = 'running' AND s.missing = '{}' AND NOT orochi_internal.pipeline_lives(s.pid, s.started_at)
                    AND (s.next_start <= clock_timestamp() OR s.next_start > clock_timestamp() + interval '3 seconds')
                ORDER BY s.next_start, s.pipeline_id LIMIT 1 FOR UPDATE SKIP LOCKED)
            RETURNING p.pipeline_id, p.owner::oid INTO pipeline, role;
        EXIT WHEN pipeline IS NULL OR EXISTS (SELECT FROM pg_roles r WHERE r.oid = role AND r.rolcanlogin);
        UPDATE orochi_internal.pipeline p SET trouble = format('pipeline owner "%s" is not permitted to log in', pg_get_userbyid(role)),
            trouble_at = COALESCE(p.trouble_at, clock_timestamp()), waiting = false WHERE p.pipeline_id = pipeline;
    END LOOP;
END $$;
