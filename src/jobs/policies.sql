-- A policy is a job that does something to a hypertable, and there is at most one of each kind. This has what they share.

-- Raises an error unless the current user has the rights of a table's owner.
CREATE FUNCTION orochi_internal.require_owner(hypertable regclass) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known pg_class;
BEGIN
    SELECT * INTO known FROM pg_class c WHERE c.oid = hypertable;
    IF hypertable IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'hypertable must not be null';
    ELSIF known.oid IS NULL THEN
        RAISE undefined_table USING MESSAGE = format('relation with OID %s does not exist', hypertable::oid);
    ELSIF NOT pg_has_role(known.relowner, 'USAGE') THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be owner of table %s', known.relname);
    END IF;
END $$;

-- What is wrong with the age of chunks in a policy; NULL if nothing is. All chunks whose time is over can be compressed, but to drop them is nobody's wish.
CREATE FUNCTION orochi_internal.age_problem(option text, age jsonb) RETURNS text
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

CREATE FUNCTION orochi_internal.check_age(option text, age jsonb) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    problem text := orochi_internal.age_problem(option, age);
BEGIN
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = problem, HINT = 'Specify the minimum age of a chunk, measured from the end of its time range, such as INTERVAL ''30 days''.';
    END IF;
END $$;

-- The key of a config that has the age at which to `drop` or `compress` chunks: since the end of their range, or since their creation.
CREATE FUNCTION orochi_internal.age_option(action text, config jsonb) RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN action || CASE WHEN config ? (action || '_created_before') AND NOT config ? (action || '_after') THEN '_created_before' ELSE '_after' END;

-- The hypertable that the config of a policy names, or has the OID of; NULL if it is gone.
CREATE FUNCTION orochi_internal.policy_hypertable(config jsonb) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
    RETURN CASE jsonb_typeof(config -> 'hypertable') WHEN 'number'
        THEN (SELECT c.oid::regclass FROM pg_catalog.pg_class c WHERE c.oid = (config ->> 'hypertable')::bigint::oid)
        ELSE to_regclass(config ->> 'hypertable') END;

-- Binds a policy to the hypertable that its config names. One that cannot be is left out with a warning, for it may come from a dump together with others.
CREATE FUNCTION orochi_internal.bind_policy() RETURNS trigger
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
CREATE TRIGGER bind_policy BEFORE INSERT OR UPDATE OF config ON orochi_internal.job FOR EACH ROW EXECUTE FUNCTION orochi_internal.bind_policy();
ALTER TABLE orochi_internal.job ENABLE ALWAYS TRIGGER bind_policy;

CREATE FUNCTION orochi_internal.policy_job(policy text, hypertable regclass) RETURNS int
    LANGUAGE sql STABLE SET orochi.job_scope = node
    RETURN (SELECT j.job_id FROM orochi.jobs j WHERE j.proc = 'orochi.policy_' || policy AND orochi_internal.policy_hypertable(j.config) = hypertable);

-- `option` is what the policy calls the age of chunks in its config.
CREATE FUNCTION orochi_internal.add_policy(policy text, hypertable regclass, option text, age jsonb, if_not_exists boolean, schedule_interval interval,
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

CREATE FUNCTION orochi_internal.remove_policy(policy text, hypertable regclass, if_exists boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET orochi.job_scope = node AS $$
DECLARE
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    hypertable := orochi_internal.aggregate_storage(hypertable);
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi_internal.remove_policy(%L, %L, true)', policy, hypertable));
    known := orochi_internal.policy_job(policy, hypertable);
    IF known IS NOT NULL THEN
        PERFORM orochi.delete_job(known);
    ELSIF if_exists IS NOT TRUE THEN
        RAISE undefined_object USING MESSAGE = format('hypertable "%s" has no %s policy', hypertable, policy);
    END IF;
END $$;

-- The number that lies so far before what is the present where times are numbers; NULL if there is no present yet.
CREATE FUNCTION orochi_internal.integer_ago(hypertable regclass, age jsonb) RETURNS bigint
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known record;
    present bigint;
BEGIN
    SELECT h.integer_now_func, h.time_type INTO known FROM orochi.hypertables h WHERE h.hypertable = integer_ago.hypertable;
    IF known.integer_now_func IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('hypertable "%s" has no integer_now function', hypertable),
            HINT = 'Set one with orochi.set_integer_now_func().';
    END IF;
    present := orochi_internal.integer_now(hypertable);
    -- No less than the least number of the type: nothing is older than that.
    RETURN CASE WHEN present IS NOT NULL THEN greatest(present - age::numeric,
        CASE known.time_type WHEN 'smallint'::regtype THEN -32768 WHEN 'integer'::regtype THEN -2147483648 ELSE -9223372036854775808 END) END;
END $$;

-- The chunks that are older than an interval or, where times are numbers, than a number before what their function says is the present.
CREATE FUNCTION orochi_internal.old_chunks(hypertable regclass, age jsonb) RETURNS SETOF regclass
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

CREATE PROCEDURE orochi.policy_retention(job_id int, config jsonb)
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
COMMENT ON PROCEDURE orochi.policy_retention(int, jsonb) IS 'drops the chunks of config.hypertable that are older than config.drop_after';

-- The age that a literal without a type means: a number, or else an interval.
CREATE FUNCTION orochi_internal.literal_age(age text) RETURNS jsonb
    LANGUAGE sql STABLE
    RETURN CASE WHEN age ~ E'^\\s*[-+]?\\d+\\s*$' THEN to_jsonb(age::bigint) ELSE to_jsonb(age::interval) END;

-- TimescaleDB calls the first argument `relation`, version 0.1.0 called it `hypertable`.
CREATE FUNCTION orochi.add_retention_policy(relation regclass DEFAULT NULL, drop_after interval DEFAULT NULL, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '1 day', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, hypertable regclass DEFAULT NULL) RETURNS int
    LANGUAGE sql
    RETURN orochi_internal.add_policy('retention', COALESCE(relation, hypertable), 'drop_after', to_jsonb(drop_after), if_not_exists, schedule_interval,
        initial_start, timezone);
COMMENT ON FUNCTION orochi.add_retention_policy(regclass, interval, boolean, interval, timestamptz, text, regclass) IS
    'adds a policy that drops chunks older than an interval';

CREATE FUNCTION orochi.add_retention_policy(relation regclass DEFAULT NULL, drop_after bigint DEFAULT NULL, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '1 day', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, hypertable regclass DEFAULT NULL) RETURNS int
    LANGUAGE sql
    RETURN orochi_internal.add_policy('retention', COALESCE(relation, hypertable), 'drop_after', to_jsonb(drop_after), if_not_exists, schedule_interval,
        initial_start, timezone);
COMMENT ON FUNCTION orochi.add_retention_policy(regclass, bigint, boolean, interval, timestamptz, text, regclass) IS
    'adds a policy that drops chunks older than an integer age, for integer time columns';

CREATE FUNCTION orochi.add_retention_policy(relation regclass DEFAULT NULL, drop_after text DEFAULT NULL, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '1 day', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, hypertable regclass DEFAULT NULL) RETURNS int
    LANGUAGE sql
    RETURN orochi_internal.add_policy('retention', COALESCE(relation, hypertable), 'drop_after', orochi_internal.literal_age(drop_after), if_not_exists, schedule_interval,
        initial_start, timezone);
COMMENT ON FUNCTION orochi.add_retention_policy(regclass, text, boolean, interval, timestamptz, text, regclass) IS
    'adds a policy that drops chunks older than an age given as a string literal';

CREATE FUNCTION orochi.remove_retention_policy(relation regclass DEFAULT NULL, if_exists boolean DEFAULT false, hypertable regclass DEFAULT NULL) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('retention', COALESCE(relation, hypertable), if_exists);
COMMENT ON FUNCTION orochi.remove_retention_policy(regclass, boolean, regclass) IS 'removes the retention policy of a hypertable';

-- Fails a run that has skipped chunks. `failures` has a row of chunk, SQLSTATE, message and detail for each error; `busy` counts locked chunks.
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

-- What a run of a compression policy has to do.
CREATE FUNCTION orochi_internal.chunks_to_compress(config jsonb) RETURNS SETOF regclass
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

-- Compresses a chunk, unless it is gone. False if others use it.
CREATE FUNCTION orochi_internal.compress_old_chunk(chunk regclass) RETURNS boolean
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

-- It commits, so it cannot have a search_path of its own: every name and operator has its schema.
CREATE PROCEDURE orochi.policy_compression(job_id int, config jsonb)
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
COMMENT ON PROCEDURE orochi.policy_compression(int, jsonb) IS 'compresses the chunks of config.hypertable that are older than config.compress_after';

-- New chunks are columnar from the beginning, for to rewrite them would lock them.
CREATE FUNCTION orochi.add_compression_policy(hypertable regclass, compress_after interval, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '12 hours', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE sql
BEGIN ATOMIC
    SELECT orochi_internal.require_owner(hypertable);
    SELECT orochi.set_chunk_access_method(hypertable, 'columnar');
    SELECT orochi_internal.add_policy('compression', hypertable, 'compress_after', to_jsonb(compress_after), if_not_exists, schedule_interval,
        initial_start, timezone);
END;
COMMENT ON FUNCTION orochi.add_compression_policy(regclass, interval, boolean, interval, timestamptz, text) IS
    'adds a policy that compresses chunks older than an interval; new chunks are created columnar';

CREATE FUNCTION orochi.add_compression_policy(hypertable regclass, compress_after bigint, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '12 hours', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE sql
BEGIN ATOMIC
    SELECT orochi_internal.require_owner(hypertable);
    SELECT orochi.set_chunk_access_method(hypertable, 'columnar');
    SELECT orochi_internal.add_policy('compression', hypertable, 'compress_after', to_jsonb(compress_after), if_not_exists, schedule_interval,
        initial_start, timezone);
END;
COMMENT ON FUNCTION orochi.add_compression_policy(regclass, bigint, boolean, interval, timestamptz, text) IS
    'adds a policy that compresses chunks older than an integer age, for integer time columns; new chunks are created columnar';

CREATE FUNCTION orochi.add_compression_policy(hypertable regclass, compress_after text, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '12 hours', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE sql
BEGIN ATOMIC
    SELECT orochi_internal.require_owner(hypertable);
    SELECT orochi.set_chunk_access_method(hypertable, 'columnar');
    SELECT orochi_internal.add_policy('compression', hypertable, 'compress_after', orochi_internal.literal_age(compress_after), if_not_exists,
        schedule_interval, initial_start, timezone);
END;
COMMENT ON FUNCTION orochi.add_compression_policy(regclass, text, boolean, interval, timestamptz, text) IS
    'adds a policy that compresses chunks older than an age given as a string literal; new chunks are created columnar';

CREATE FUNCTION orochi.remove_compression_policy(hypertable regclass, if_exists boolean DEFAULT false) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('compression', hypertable, if_exists);
COMMENT ON FUNCTION orochi.remove_compression_policy(regclass, boolean) IS 'removes the compression policy of a hypertable; new chunks stay columnar';
