-- Run by ALTER EXTENSION orochi UPDATE. What it leaves behind is what CREATE EXTENSION makes.

-- Puts a function in the place of older ones. The first of them stays what it is to views, functions and roles, and gets the arguments and the body of the new one: what the catalog has
-- stored of a call with fewer arguments is valid as long as the others have defaults. SQL functions that call one of the others call the first one then.
CREATE CAST (text AS pg_node_tree) WITHOUT FUNCTION;
CREATE FUNCTION orochi_internal.take_place(new regprocedure, VARIADIC old regprocedure[]) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    function pg_proc;
    other regprocedure;
BEGIN
    EXECUTE format('COMMENT ON FUNCTION %s IS %L', old[1], obj_description(new, 'pg_proc'));
    DELETE FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = old[1] AND deptype = 'n';
    UPDATE pg_depend SET objid = old[1] WHERE classid = 'pg_proc'::regclass AND objid = new AND deptype = 'n';
    SELECT * INTO function FROM pg_proc WHERE oid = new;
    EXECUTE format('DROP FUNCTION %s', new);
    UPDATE pg_proc SET pronargs = function.pronargs, pronargdefaults = function.pronargdefaults, proargtypes = function.proargtypes,
        proargnames = function.proargnames, proargdefaults = function.proargdefaults, proisstrict = function.proisstrict, provolatile = function.provolatile,
        proparallel = function.proparallel, prosrc = function.prosrc, prosqlbody = function.prosqlbody WHERE oid = old[1];
    FOREACH other IN ARRAY old[2:] LOOP
        UPDATE pg_proc SET prosqlbody = replace(prosqlbody::text, format(':funcid %s ', other::oid), format(':funcid %s ', old[1]::oid))::pg_node_tree
            WHERE oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND refclassid = 'pg_proc'::regclass AND refobjid = other);
        UPDATE pg_depend SET refobjid = old[1] WHERE classid = 'pg_proc'::regclass AND refclassid = 'pg_proc'::regclass AND refobjid = other;
        IF (SELECT proacl IS NULL FROM pg_proc WHERE oid = old[1]) THEN
            UPDATE pg_proc SET proacl = (SELECT proacl FROM pg_proc WHERE oid = other) WHERE oid = old[1];
            UPDATE pg_shdepend SET objid = old[1] WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
                AND classid = 'pg_proc'::regclass AND objid = other AND deptype = 'a';
        END IF;
        EXECUTE format('DROP FUNCTION %s', other);
    END LOOP;
END $$;


-- Columnar tables and vectorised execution




-- Hypertables: making, changing and describing them

-- One function takes the length of chunks as an interval, a number or a literal, and its arguments by the names that TimescaleDB gives them as well.
CREATE FUNCTION orochi.create_hypertable(relation regclass DEFAULT NULL, time_column_name text DEFAULT NULL, chunk_time_interval "any" DEFAULT NULL,
    create_default_indexes boolean DEFAULT true, if_not_exists boolean DEFAULT false, migrate_data boolean DEFAULT false,
    partitioning_column text DEFAULT NULL, number_partitions integer DEFAULT NULL, table_name regclass DEFAULT NULL, time_column text DEFAULT NULL)
RETURNS boolean VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'create_hypertable_wrapper';
COMMENT ON FUNCTION orochi.create_hypertable(regclass, text, "any", boolean, boolean, boolean, text, integer, regclass, text) IS
    'makes a table one that is partitioned by time into chunks, which come into being when rows for them do';
SELECT orochi_internal.take_place('orochi.create_hypertable(regclass, text, "any", boolean, boolean, boolean, text, integer, regclass, text)',
    'orochi.create_hypertable(regclass, text, interval, boolean, boolean, boolean)', 'orochi.create_hypertable(regclass, text, bigint, boolean, boolean, boolean)');

CREATE FUNCTION orochi.set_chunk_time_interval(hypertable regclass, chunk_time_interval "any")
RETURNS void VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'set_chunk_time_interval_wrapper';
COMMENT ON FUNCTION orochi.set_chunk_time_interval(regclass, "any") IS 'sets how long new chunks of a hypertable are';
SELECT orochi_internal.take_place('orochi.set_chunk_time_interval(regclass, "any")',
    'orochi.set_chunk_time_interval(regclass, interval)', 'orochi.set_chunk_time_interval(regclass, bigint)');

CREATE TYPE orochi.time_range AS (column_name name, length interval, number bigint);
COMMENT ON TYPE orochi.time_range IS 'what by_range returns for create_hypertable';
CREATE FUNCTION orochi.by_range(column_name name, partition_interval interval DEFAULT NULL) RETURNS orochi.time_range
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN ROW(column_name, partition_interval, NULL)::orochi.time_range;
CREATE FUNCTION orochi.by_range(column_name name, partition_interval bigint) RETURNS orochi.time_range
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN ROW(column_name, NULL, partition_interval)::orochi.time_range;
COMMENT ON FUNCTION orochi.by_range(name, interval) IS 'the time column of a hypertable and the length of its chunks';
COMMENT ON FUNCTION orochi.by_range(name, bigint) IS 'the time column of a hypertable and the length of its chunks, as a number';
CREATE FUNCTION orochi.create_hypertable(relation regclass, dimension orochi.time_range, chunk_time_interval "any" DEFAULT NULL,
    create_default_indexes boolean DEFAULT true, if_not_exists boolean DEFAULT false, migrate_data boolean DEFAULT false)
RETURNS boolean VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'create_hypertable_wrapper';
COMMENT ON FUNCTION orochi.create_hypertable(regclass, orochi.time_range, "any", boolean, boolean, boolean) IS
    'makes a table one that is partitioned by time into chunks, given what by_range returns';




-- Chunks: making, dropping and compressing them

-- Arguments have the names that TimescaleDB gives them, and their old ones as well.
CREATE FUNCTION orochi.show_chunks(relation regclass DEFAULT NULL, older_than "any" DEFAULT NULL, newer_than "any" DEFAULT NULL,
    created_before "any" DEFAULT NULL, created_after "any" DEFAULT NULL, hypertable regclass DEFAULT NULL)
RETURNS SETOF regclass STABLE PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', 'show_chunks_wrapper';
COMMENT ON FUNCTION orochi.show_chunks(regclass, "any", "any", "any", "any", regclass) IS 'chunks of a hypertable in the order of time';
SELECT orochi_internal.take_place('orochi.show_chunks(regclass, "any", "any", "any", "any", regclass)',
    'orochi.show_chunks(regclass, "any", "any", "any", "any")');

CREATE FUNCTION orochi.drop_chunks(relation regclass DEFAULT NULL, older_than "any" DEFAULT NULL, newer_than "any" DEFAULT NULL,
    created_before "any" DEFAULT NULL, created_after "any" DEFAULT NULL, hypertable regclass DEFAULT NULL, verbose boolean DEFAULT false)
RETURNS SETOF text VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'drop_chunks_wrapper';
COMMENT ON FUNCTION orochi.drop_chunks(regclass, "any", "any", "any", "any", regclass, boolean) IS 'drops chunks of a hypertable, and returns their names';
SELECT orochi_internal.take_place('orochi.drop_chunks(regclass, "any", "any", "any", "any", regclass, boolean)',
    'orochi.drop_chunks(regclass, "any", "any", "any", "any")');

CREATE FUNCTION orochi.compress_chunk(uncompressed_chunk regclass DEFAULT NULL, if_not_compressed boolean DEFAULT true, recompress boolean DEFAULT false,
    chunk regclass DEFAULT NULL)
RETURNS regclass VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'compress_chunk_wrapper';
COMMENT ON FUNCTION orochi.compress_chunk(regclass, boolean, boolean, regclass) IS 'makes a chunk columnar, or gives a columnar one full and sorted stripes';
SELECT orochi_internal.take_place('orochi.compress_chunk(regclass, boolean, boolean, regclass)',
    'orochi.compress_chunk(regclass, boolean)');

CREATE FUNCTION orochi.decompress_chunk(uncompressed_chunk regclass DEFAULT NULL, if_compressed boolean DEFAULT true, chunk regclass DEFAULT NULL)
RETURNS regclass VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'decompress_chunk_wrapper';
COMMENT ON FUNCTION orochi.decompress_chunk(regclass, boolean, regclass) IS 'puts the rows of a chunk back on the heap';
SELECT orochi_internal.take_place('orochi.decompress_chunk(regclass, boolean, regclass)',
    'orochi.decompress_chunk(regclass, boolean)');

-- Chunks had the default privileges of the owner. A statement about the owner gives them the rights of their hypertable.
DO $$
DECLARE
    statement text;
BEGIN
    FOR statement IN
        SELECT format('ALTER TABLE %I.%I OWNER TO %I', n.nspname, c.relname, pg_get_userbyid(c.relowner))
        FROM pg_seclabel l JOIN pg_class c ON c.oid = l.objoid JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE l.classoid = 'pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_hypertable' AND c.relkind = 'p'
    LOOP
        EXECUTE statement;
    END LOOP;
END $$;




-- Jobs and policies


-- Jobs that users add, and their runs. Written by the functions of sql.rs and by the processes of scheduler.rs and process.rs, which are superusers here.

-- A policy is a job that belongs to its hypertable: it follows that through changes of its name, and has its owner, whoever `owner` is.
ALTER TABLE orochi_internal.job ADD COLUMN hypertable regclass;

CREATE UNIQUE INDEX job_policy ON orochi_internal.job (hypertable, proc) WHERE hypertable IS NOT NULL;

-- When a job is due after a moment, always later than it; NULL if its interval makes no sense. Days and months pass by the clocks of the job's time zone, so that a
-- daily job keeps its hour when they are changed, and shorter units by themselves. Each start is counted from the first one: months have different lengths.
CREATE OR REPLACE FUNCTION orochi_internal.next_start(job orochi_internal.job, moment timestamptz) RETURNS timestamptz
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    step interval := job.schedule_interval;
    months bigint;
    days bigint;
    by_clock boolean := date_trunc('day', step) = step;
    origin timestamp := job.initial_start AT TIME ZONE job.timezone;
    clock timestamp := moment AT TIME ZONE job.timezone;
    passed bigint;
BEGIN
    IF step <= interval '0' OR step > interval '10000 years' OR NOT isfinite(job.initial_start) THEN
        RETURN NULL;
    END IF;
    months := extract(year FROM step) * 12 + extract(month FROM step);
    days := extract(day FROM step);
    IF months <> 0 AND (days <> 0 OR NOT by_clock) THEN
        RETURN NULL;
    ELSIF moment < job.initial_start THEN
        RETURN job.initial_start;
    ELSIF NOT by_clock THEN
        -- As UTC has it, where a day has 24 hours.
        RETURN (CASE WHEN job.fixed_schedule THEN date_bin(step, moment AT TIME ZONE 'UTC', job.initial_start AT TIME ZONE 'UTC')
            ELSE moment AT TIME ZONE 'UTC' END + step) AT TIME ZONE 'UTC';
    ELSIF NOT job.fixed_schedule THEN
        RETURN (clock + step) AT TIME ZONE job.timezone;
    END IF;
    -- About so many steps have passed, for a month has 2629746 seconds on average. Clocks that are set back or forward make two starts one, or none.
    passed := floor(extract(epoch FROM clock - origin) / (months * 2629746 + days * 86400));
    RETURN (SELECT min(start) FROM generate_series(greatest(passed - 1, 1), greatest(passed - 1, 1) + 4) n,
        LATERAL (SELECT (origin + make_interval(months => (n * months)::int, days => (n * days)::int)) AT TIME ZONE job.timezone AS start) s WHERE start > moment);
END $$;

-- Ends a run, and says when the job is due again: after a failure each time twice as long after the last, but no later than a run would be.
CREATE OR REPLACE FUNCTION orochi_internal.end_run(ended bigint, error_code text, error text, error_detail text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    run orochi_internal.job_run;
    job orochi_internal.job;
    regular timestamptz;
    retry timestamptz;
BEGIN
    -- The job is locked before its runs, as by who deletes it.
    SELECT j.* INTO job FROM orochi_internal.job j JOIN orochi_internal.job_run r USING (job_id) WHERE r.run_id = ended FOR UPDATE OF j;
    UPDATE orochi_internal.job_run r SET status = CASE WHEN error IS NULL THEN 'succeeded' ELSE 'failed' END, finished_at = clock_timestamp(),
        sqlstate = error_code, message = error, detail = error_detail
        WHERE r.run_id = ended AND r.status IN ('starting', 'running') RETURNING * INTO run;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    IF error_code = '53400' AND run.pid IS NULL THEN
        -- There was no room for its process, which is no fault of the job. The last such run stands for all before it.
        DELETE FROM orochi_internal.job_run r WHERE r.job_id = run.job_id AND r.run_id < ended AND r.pid IS NULL AND r.sqlstate = '53400';
        UPDATE orochi_internal.job j SET next_start = clock_timestamp() + interval '5 seconds' WHERE j.job_id = run.job_id;
        RETURN;
    END IF;
    BEGIN
        regular := COALESCE(orochi_internal.next_start(job, clock_timestamp()), 'infinity');
        IF error IS NOT NULL AND (job.max_retries < 0 OR job.failures < job.max_retries) THEN
            retry := clock_timestamp() + greatest(job.retry_period, interval '1 second') * power(2, least(job.failures, 20));
        END IF;
    EXCEPTION WHEN data_exception THEN
        -- The time zone may be one that a newer PostgreSQL does not know. An error here would keep all jobs from running.
        regular := clock_timestamp() + interval '1 day';
    END;
    UPDATE orochi_internal.job j SET failures = CASE WHEN error IS NULL OR retry IS NULL THEN 0 ELSE least(j.failures, 1000000) + 1 END,
        next_start = least(regular, retry) WHERE j.job_id = run.job_id;
    DELETE FROM orochi_internal.job_run r WHERE r.job_id = run.job_id AND r.status IN ('succeeded', 'failed')
        AND r.finished_at < now() - make_interval(days => current_setting('orochi.job_history_days')::int);
END $$;

-- Who a job belongs to.
CREATE OR REPLACE FUNCTION orochi_internal.job_owner(job orochi_internal.job) RETURNS regrole
    LANGUAGE sql STABLE
    RETURN COALESCE((SELECT c.relowner::regrole FROM pg_catalog.pg_class c WHERE c.oid = job.hypertable), job.owner);

-- Ends runs whose process is gone or took too long. Nothing here waits for who changes a job: the others' would wait as well.
CREATE OR REPLACE FUNCTION orochi_internal.end_lost_runs() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known record;
BEGIN
    FOR known IN SELECT r.*, j.max_runtime, EXISTS (SELECT FROM pg_stat_activity a
            WHERE a.pid = r.pid AND a.backend_type = 'orochi job' AND a.backend_start <= r.started_at) AS alive
        FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id) WHERE r.status IN ('starting', 'running') FOR UPDATE OF j SKIP LOCKED
    LOOP
        IF known.status = 'starting' AND known.started_at < clock_timestamp() - interval '1 minute' THEN
            PERFORM orochi_internal.end_run(known.run_id, '57P03', 'the process of the job did not start', 'The server log says why.');
        ELSIF known.started_at < pg_postmaster_start_time() OR (known.status = 'running' AND NOT known.alive) THEN
            PERFORM orochi_internal.end_run(known.run_id, '57P01', 'the process of the job ended before the job did', NULL);
        ELSIF known.status = 'running' AND known.max_runtime > interval '0' AND clock_timestamp() - known.started_at > known.max_runtime THEN
            PERFORM pg_terminate_backend(known.pid);
            PERFORM orochi_internal.end_run(known.run_id, '57014', format('the job took longer than max_runtime (%s)', known.max_runtime), NULL);
        END IF;
    END LOOP;
END $$;

-- The job that is to run next. Policies of a hypertable take turns, for they would lock each other out. An owner may have another one run only while more places are free than he has taken, so that there is one left for others.
CREATE OR REPLACE FUNCTION orochi_internal.next_job() RETURNS SETOF orochi_internal.job
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    busy regrole[] := ARRAY(SELECT orochi_internal.job_owner(j) FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id)
        WHERE r.status IN ('starting', 'running'));
    free int := current_setting('orochi.max_running_jobs')::int - cardinality(busy);
BEGIN
    RETURN QUERY SELECT j.* FROM orochi_internal.job j
        CROSS JOIN LATERAL (SELECT cardinality(array_positions(busy, orochi_internal.job_owner(j))) AS taken OFFSET 0) o
        WHERE j.scheduled AND j.next_start <= clock_timestamp() AND o.taken < free
            AND NOT EXISTS (SELECT FROM orochi_internal.job_run r JOIN orochi_internal.job k USING (job_id)
                WHERE r.status IN ('starting', 'running') AND (k.job_id = j.job_id OR k.hypertable = j.hypertable))
        ORDER BY o.taken, j.next_start, j.job_id LIMIT 1 FOR UPDATE OF j SKIP LOCKED;
END $$;

-- Begins the run of a job that is due, if there is room for one, and says as whom its process connects: 0 is a superuser, who runs policies on tables of roles that may
-- not log in. To be called again until there is none.
CREATE OR REPLACE FUNCTION orochi_internal.schedule(OUT run bigint, OUT owner oid) RETURNS record
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    due orochi_internal.job;
    may_connect boolean;
BEGIN
    -- Policies go with their hypertable.
    DELETE FROM orochi_internal.job j WHERE j.job_id IN (SELECT g.job_id FROM orochi_internal.job g
        WHERE g.hypertable IS NOT NULL AND pg_table_is_visible(g.hypertable) IS NULL FOR UPDATE SKIP LOCKED);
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
        PERFORM orochi_internal.end_run(run, '28000', CASE WHEN may_connect IS NULL THEN 'the owner of the job does not exist'
            ELSE format('the owner of the job, role "%s", is not permitted to log in', pg_get_userbyid(owner)) END, NULL);
        run := NULL;
    END LOOP;
END $$;

-- What a job is told, as its owner sees it: a policy names its hypertable as that is called now.
CREATE OR REPLACE FUNCTION orochi_internal.job_config(job orochi_internal.job) RETURNS jsonb
    LANGUAGE sql STABLE
    RETURN CASE WHEN job.hypertable IS NULL THEN job.config ELSE job.config || jsonb_build_object('hypertable',
        (SELECT format('%I.%I', n.nspname, c.relname) FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
            WHERE c.oid = job.hypertable)) END;

-- What a job does. A policy gets the OID of its hypertable, whose name may change before it runs.
CREATE OR REPLACE FUNCTION orochi_internal.job_statement(job orochi_internal.job) RETURNS text
    LANGUAGE sql STABLE
    RETURN (SELECT format('%s %s(%s, %L::pg_catalog.jsonb)', CASE p.prokind WHEN 'p' THEN 'CALL' ELSE 'SELECT' END, job.proc, job.job_id,
            CASE WHEN job.hypertable IS NULL THEN job.config ELSE job.config || jsonb_build_object('hypertable', job.hypertable::oid::bigint) END)
        FROM pg_catalog.pg_proc p WHERE p.oid = (job.proc || '(int, pg_catalog.jsonb)')::regprocedure);

CREATE OR REPLACE VIEW orochi.jobs AS
    SELECT j.job_id, j.proc, o.owner, j.schedule_interval, j.fixed_schedule, j.initial_start, j.timezone, j.scheduled, j.max_runtime, j.max_retries, j.retry_period,
        CASE WHEN pg_catalog.pg_has_role(o.owner, 'USAGE') THEN orochi_internal.job_config(j) END AS config,
        CASE WHEN j.scheduled THEN j.next_start END AS next_start, j.failures,
        l.status AS last_run_status, l.started_at AS last_run_started_at
    FROM orochi_internal.job j
    CROSS JOIN LATERAL (SELECT orochi_internal.job_owner(j) AS owner) o
    LEFT JOIN LATERAL (SELECT r.status, r.started_at FROM orochi_internal.job_run r WHERE r.job_id = j.job_id ORDER BY r.started_at DESC LIMIT 1) l ON true
    WHERE j.hypertable IS NULL OR pg_catalog.pg_table_is_visible(j.hypertable) IS NOT NULL;

CREATE OR REPLACE VIEW orochi.job_runs AS
    SELECT r.run_id, r.job_id, j.proc, r.status, r.started_at, r.finished_at, r.pid, r.sqlstate,
        CASE WHEN pg_catalog.pg_has_role(o.owner, 'USAGE') THEN r.message END AS message,
        CASE WHEN pg_catalog.pg_has_role(o.owner, 'USAGE') THEN r.detail END AS detail
    FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id)
    CROSS JOIN LATERAL (SELECT orochi_internal.job_owner(j) AS owner) o;

CREATE FUNCTION orochi_internal.integer_now(hypertable regclass) RETURNS bigint
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'integer_now_wrapper';
CREATE FUNCTION orochi_internal.jobs_to_dump() RETURNS SETOF text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'jobs_to_dump_wrapper';
CREATE FUNCTION orochi_internal.restore_job(dumped text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'restore_job_wrapper';

-- A policy is a job that does something to a hypertable, and there is at most one of each kind. This has what they share.

-- Raises an error unless the current user has the rights of a table's owner.
CREATE OR REPLACE FUNCTION orochi_internal.require_owner(hypertable regclass) RETURNS void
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
CREATE OR REPLACE FUNCTION orochi_internal.age_problem(option text, age jsonb) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    least_number int := CASE option WHEN 'drop_after' THEN 1 ELSE 0 END;
    length interval;
BEGIN
    IF option = 'thresholds' THEN
        RETURN orochi_internal.thresholds_problem(age);
    ELSIF jsonb_typeof(age) = 'number' AND age::numeric >= least_number THEN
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

CREATE OR REPLACE FUNCTION orochi_internal.check_age(option text, age jsonb) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    problem text := orochi_internal.age_problem(option, age);
BEGIN
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = problem, HINT = 'Say how long ago the last time of a chunk has to be, such as INTERVAL ''30 days''.';
    END IF;
END $$;

-- The hypertable that the config of a policy names, or has the OID of; NULL if it is gone.
CREATE OR REPLACE FUNCTION orochi_internal.policy_hypertable(config jsonb) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
    RETURN CASE jsonb_typeof(config -> 'hypertable') WHEN 'number'
        THEN (SELECT c.oid::regclass FROM pg_catalog.pg_class c WHERE c.oid = (config ->> 'hypertable')::bigint::oid)
        ELSE to_regclass(config ->> 'hypertable') END;

-- Binds a policy to the hypertable that its config names. One that cannot be is left out with a warning, for it may come from a dump together with others.
CREATE OR REPLACE FUNCTION orochi_internal.bind_policy() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    option text := CASE NEW.proc WHEN 'orochi.policy_retention' THEN 'drop_after' WHEN 'orochi.policy_compression' THEN 'compress_after'
        WHEN 'orochi.policy_tiering' THEN 'thresholds' END;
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
        ELSE orochi_internal.age_problem(option, NEW.config -> option) END;
    IF problem IS NULL THEN
        NEW.hypertable := target;
        NEW.config := NEW.config - 'hypertable';
        NEW.owner := orochi_internal.job_owner(NEW);
        RETURN NEW;
    ELSIF TG_OP = 'UPDATE' THEN
        RAISE invalid_parameter_value USING MESSAGE = problem;
    END IF;
    RAISE WARNING 'left out a job of %: %', NEW.proc, problem;
    RETURN NULL;
END $$;

CREATE TRIGGER bind_policy BEFORE INSERT OR UPDATE OF config ON orochi_internal.job FOR EACH ROW EXECUTE FUNCTION orochi_internal.bind_policy();

ALTER TABLE orochi_internal.job ENABLE ALWAYS TRIGGER bind_policy;

CREATE OR REPLACE FUNCTION orochi_internal.policy_job(policy text, hypertable regclass) RETURNS int
    LANGUAGE sql STABLE
    RETURN (SELECT j.job_id FROM orochi.jobs j WHERE j.proc = 'orochi.policy_' || policy AND orochi_internal.policy_hypertable(j.config) = hypertable);

-- `option` is what the policy calls the age of chunks in its config.
CREATE OR REPLACE FUNCTION orochi_internal.add_policy(policy text, hypertable regclass, option text, age jsonb, if_not_exists boolean, schedule_interval interval,
    initial_start timestamptz, timezone text) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    PERFORM orochi_internal.check_age(option, age);
    known := orochi_internal.policy_job(policy, hypertable);
    -- Says what is wrong with the table before a job finds out.
    PERFORM orochi_internal.old_chunks(hypertable, age);
    -- Each node sees to its own chunks.
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi_internal.add_policy(%L, %L, %L, %L, %L, %L, %L, %L)', policy, hypertable, option, age,
        if_not_exists, schedule_interval, to_jsonb(initial_start) #>> '{}', timezone));
    IF known IS NULL THEN
        RETURN orochi.add_job('orochi.policy_' || policy, schedule_interval, jsonb_build_object(option, age, 'hypertable', hypertable::oid::bigint),
            initial_start, timezone => timezone);
    ELSIF if_not_exists IS NOT TRUE THEN
        RAISE duplicate_object USING MESSAGE = format('hypertable "%s" has a %s policy already', hypertable, policy);
    END IF;
    RETURN known;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.remove_policy(policy text, hypertable regclass, if_exists boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi_internal.remove_policy(%L, %L, true)', policy, hypertable));
    known := orochi_internal.policy_job(policy, hypertable);
    IF known IS NOT NULL THEN
        PERFORM orochi.delete_job(known);
    ELSIF if_exists IS NOT TRUE THEN
        RAISE undefined_object USING MESSAGE = format('hypertable "%s" has no %s policy', hypertable, policy);
    END IF;
END $$;

-- The number that lies so far before what is the present where times are numbers; NULL if there is no present yet.
CREATE OR REPLACE FUNCTION orochi_internal.integer_ago(hypertable regclass, age jsonb) RETURNS bigint
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known record;
    present bigint;
BEGIN
    SELECT h.integer_now_func, h.time_type INTO known FROM orochi.hypertables h WHERE h.hypertable = integer_ago.hypertable;
    IF known.integer_now_func IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('hypertable "%s" has no function that says what the present is', hypertable),
            HINT = 'Name one with orochi.set_integer_now_func().';
    END IF;
    present := orochi_internal.integer_now(hypertable);
    -- No less than the least number of the type: nothing is older than that.
    RETURN CASE WHEN present IS NOT NULL THEN greatest(present - age::numeric,
        CASE known.time_type WHEN 'smallint'::regtype THEN -32768 WHEN 'integer'::regtype THEN -2147483648 ELSE -9223372036854775808 END) END;
END $$;

-- The chunks that are older than an interval or, where times are numbers, than a number before what their function says is the present.
CREATE OR REPLACE FUNCTION orochi_internal.old_chunks(hypertable regclass, age jsonb) RETURNS SETOF regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ago bigint;
BEGIN
    IF jsonb_typeof(age) = 'number' THEN
        ago := orochi_internal.integer_ago(hypertable, age);
        RETURN QUERY SELECT c FROM orochi.show_chunks(hypertable, older_than => ago) c WHERE ago IS NOT NULL;
    ELSE
        RETURN QUERY SELECT orochi.show_chunks(hypertable, older_than => (age #>> '{}')::interval);
    END IF;
END $$;

CREATE OR REPLACE PROCEDURE orochi.policy_retention(job_id int, config jsonb)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    ago bigint;
BEGIN
    PERFORM orochi_internal.check_age('drop_after', config -> 'drop_after');
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % is gone', config ->> 'hypertable';
    ELSIF jsonb_typeof(config -> 'drop_after') = 'number' THEN
        ago := orochi_internal.integer_ago(hypertable, config -> 'drop_after');
        IF ago IS NOT NULL THEN
            PERFORM orochi.drop_chunks(hypertable, older_than => ago);
        END IF;
    ELSE
        PERFORM orochi.drop_chunks(hypertable, older_than => (config ->> 'drop_after')::interval);
    END IF;
END $$;

-- The age that a literal without a type means: a number, or else an interval.
CREATE OR REPLACE FUNCTION orochi_internal.literal_age(age text) RETURNS jsonb
    LANGUAGE sql STABLE
    RETURN CASE WHEN age ~ '^\s*[-+]?\d+\s*$' THEN to_jsonb(age::bigint) ELSE to_jsonb(age::interval) END;

-- TimescaleDB calls the first argument `relation`, version 0.1.0 called it `hypertable`.
CREATE OR REPLACE FUNCTION orochi.add_retention_policy(relation regclass DEFAULT NULL, drop_after interval DEFAULT NULL, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '1 day', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, hypertable regclass DEFAULT NULL) RETURNS int
    LANGUAGE sql
    RETURN orochi_internal.add_policy('retention', COALESCE(relation, hypertable), 'drop_after', to_jsonb(drop_after), if_not_exists, schedule_interval,
        initial_start, timezone);

COMMENT ON FUNCTION orochi.add_retention_policy(regclass, interval, boolean, interval, timestamptz, text, regclass) IS
    'has chunks dropped that are older than an interval';
SELECT orochi_internal.take_place('orochi.add_retention_policy(regclass, interval, boolean, interval, timestamptz, text, regclass)',
    'orochi.add_retention_policy(regclass, interval, boolean, interval, timestamptz, text)');

CREATE OR REPLACE FUNCTION orochi.add_retention_policy(relation regclass DEFAULT NULL, drop_after bigint DEFAULT NULL, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '1 day', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, hypertable regclass DEFAULT NULL) RETURNS int
    LANGUAGE sql
    RETURN orochi_internal.add_policy('retention', COALESCE(relation, hypertable), 'drop_after', to_jsonb(drop_after), if_not_exists, schedule_interval,
        initial_start, timezone);

COMMENT ON FUNCTION orochi.add_retention_policy(regclass, bigint, boolean, interval, timestamptz, text, regclass) IS
    'has chunks dropped that are older than a number, where times are numbers';
SELECT orochi_internal.take_place('orochi.add_retention_policy(regclass, bigint, boolean, interval, timestamptz, text, regclass)',
    'orochi.add_retention_policy(regclass, bigint, boolean, interval, timestamptz, text)');

CREATE OR REPLACE FUNCTION orochi.add_retention_policy(relation regclass DEFAULT NULL, drop_after text DEFAULT NULL, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '1 day', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, hypertable regclass DEFAULT NULL) RETURNS int
    LANGUAGE sql
    RETURN orochi_internal.add_policy('retention', COALESCE(relation, hypertable), 'drop_after', orochi_internal.literal_age(drop_after), if_not_exists, schedule_interval,
        initial_start, timezone);

COMMENT ON FUNCTION orochi.add_retention_policy(regclass, text, boolean, interval, timestamptz, text, regclass) IS
    'has chunks dropped that are older than a literal says';

CREATE OR REPLACE FUNCTION orochi.remove_retention_policy(relation regclass DEFAULT NULL, if_exists boolean DEFAULT false, hypertable regclass DEFAULT NULL) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('retention', COALESCE(relation, hypertable), if_exists);

COMMENT ON FUNCTION orochi.remove_retention_policy(regclass, boolean, regclass) IS 'removes the retention policy of a hypertable';
SELECT orochi_internal.take_place('orochi.remove_retention_policy(regclass, boolean, regclass)',
    'orochi.remove_retention_policy(regclass, boolean)');
DROP FUNCTION orochi_internal.take_place(regprocedure, regprocedure[]);
DROP CAST (text AS pg_node_tree);

-- What a run of a compression policy has to do.
CREATE OR REPLACE FUNCTION orochi_internal.chunks_to_compress(config jsonb) RETURNS SETOF regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
BEGIN
    PERFORM orochi_internal.check_age('compress_after', config -> 'compress_after');
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % is gone', config ->> 'hypertable';
        RETURN;
    END IF;
    RETURN QUERY SELECT orochi_internal.old_chunks(hypertable, config -> 'compress_after');
END $$;

-- Compresses a chunk, unless it is gone. False if others use it.
CREATE OR REPLACE FUNCTION orochi_internal.compress_old_chunk(chunk regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
BEGIN
    PERFORM orochi.compress_chunk(chunk);
    RETURN true;
EXCEPTION
    WHEN lock_not_available THEN
        RETURN false;
    WHEN undefined_table THEN
        RETURN true;
END $$;

-- It commits, so it cannot have a search_path of its own: every name and operator has its schema.
CREATE OR REPLACE PROCEDURE orochi.policy_compression(job_id int, config jsonb)
    LANGUAGE plpgsql AS $$
DECLARE
    chunk pg_catalog.regclass;
    busy pg_catalog.int4 := 0;
BEGIN
    FOR chunk IN SELECT orochi_internal.chunks_to_compress(config) LOOP
        IF NOT orochi_internal.compress_old_chunk(chunk) THEN
            busy := busy OPERATOR(pg_catalog.+) 1;
        END IF;
        COMMIT;
    END LOOP;
    IF busy OPERATOR(pg_catalog.>) 0 THEN
        RAISE lock_not_available USING MESSAGE = pg_catalog.format('could not compress %s chunks of hypertable "%s", because others use them', busy,
            orochi_internal.policy_hypertable(config));
    END IF;
END $$;

-- New chunks are columnar from the beginning, for to rewrite them would lock them.
CREATE OR REPLACE FUNCTION orochi.add_compression_policy(hypertable regclass, compress_after interval, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '12 hours', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE sql
BEGIN ATOMIC
    SELECT orochi_internal.require_owner(hypertable);
    SELECT orochi.set_chunk_access_method(hypertable, 'columnar');
    SELECT orochi_internal.add_policy('compression', hypertable, 'compress_after', to_jsonb(compress_after), if_not_exists, schedule_interval,
        initial_start, timezone);
END;

CREATE OR REPLACE FUNCTION orochi.add_compression_policy(hypertable regclass, compress_after bigint, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '12 hours', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE sql
BEGIN ATOMIC
    SELECT orochi_internal.require_owner(hypertable);
    SELECT orochi.set_chunk_access_method(hypertable, 'columnar');
    SELECT orochi_internal.add_policy('compression', hypertable, 'compress_after', to_jsonb(compress_after), if_not_exists, schedule_interval,
        initial_start, timezone);
END;

CREATE OR REPLACE FUNCTION orochi.add_compression_policy(hypertable regclass, compress_after text, if_not_exists boolean DEFAULT false,
    schedule_interval interval DEFAULT '12 hours', initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE sql
BEGIN ATOMIC
    SELECT orochi_internal.require_owner(hypertable);
    SELECT orochi.set_chunk_access_method(hypertable, 'columnar');
    SELECT orochi_internal.add_policy('compression', hypertable, 'compress_after', orochi_internal.literal_age(compress_after), if_not_exists,
        schedule_interval, initial_start, timezone);
END;

COMMENT ON FUNCTION orochi.add_compression_policy(regclass, text, boolean, interval, timestamptz, text) IS
    'has chunks compressed that are older than a literal says, and new ones made columnar';

-- What pg_dump keeps of jobs. The roles who call it must not see what others tell their jobs, and tables with row security it refuses to dump. So this table is always empty:
-- its data is what a function tells the role that asks, and a row that is written to it becomes a job. Dumps by version 0.1.0 have rows of orochi_internal.job instead.
CREATE TABLE orochi_internal.dumped_job (job text);

GRANT SELECT, INSERT ON orochi_internal.dumped_job TO PUBLIC;

SELECT pg_catalog.pg_extension_config_dump('orochi_internal.dumped_job', 'WHERE false UNION ALL SELECT orochi_internal.jobs_to_dump()');

-- The jobs of whom a role has the rights, or all if it may read everything.
CREATE OR REPLACE FUNCTION orochi_internal.jobs_of(reader oid) RETURNS SETOF text
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT (to_jsonb(j) || jsonb_build_object('owner', pg_get_userbyid(orochi_internal.job_owner(j)), 'config', orochi_internal.job_config(j)))::text
        FROM orochi_internal.job j
        WHERE (pg_has_role(reader, orochi_internal.job_owner(j), 'USAGE') OR pg_has_role(reader, 'pg_read_all_data', 'USAGE'))
            AND (j.hypertable IS NULL OR pg_table_is_visible(j.hypertable) IS NOT NULL)
        ORDER BY j.job_id;
END;

-- Makes a job again for a role, and returns its number. What that may not do in the name of the owner it gets for itself, to look at.
CREATE OR REPLACE FUNCTION orochi_internal.restore_job_for(dumped jsonb, reader oid) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job orochi_internal.job := jsonb_populate_record(NULL::orochi_internal.job, dumped - '{owner,hypertable}'::text[]);
    restored int;
BEGIN
    IF job.proc LIKE 'orochi.policy_%' THEN
        -- It gets the owner of its hypertable, whose rights the role has to have.
        job.owner := reader;
    ELSE
        job.owner := to_regrole(quote_ident(dumped ->> 'owner'));
        IF job.owner IS NULL OR NOT pg_has_role(reader, job.owner, 'USAGE') THEN
            job.owner := reader;
            job.scheduled := false;
            RAISE WARNING 'job % was that of role "%", and is not scheduled', job.job_id, dumped ->> 'owner';
        END IF;
    END IF;
    INSERT INTO orochi_internal.job SELECT job.* RETURNING job_id INTO restored;
    RETURN restored;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.restore_dumped_job() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.restore_job(NEW.job);
    RETURN NULL;
END $$;

CREATE TRIGGER restore BEFORE INSERT ON orochi_internal.dumped_job FOR EACH ROW EXECUTE FUNCTION orochi_internal.restore_dumped_job();

ALTER TABLE orochi_internal.dumped_job ENABLE ALWAYS TRIGGER restore;

DROP FUNCTION orochi_internal.policy_target(int, jsonb);

-- Policies of 0.1.0 knew their hypertables by name only. One that has lost its hypertable, belongs to somebody who does not own it, or has a senseless age goes.
DO $$
DECLARE
    policy record;
BEGIN
    FOR policy IN SELECT * FROM orochi_internal.job j WHERE j.proc IN ('orochi.policy_retention', 'orochi.policy_compression') ORDER BY j.job_id LOOP
        BEGIN
            UPDATE orochi_internal.job j SET config = j.config WHERE j.job_id = policy.job_id;
        EXCEPTION WHEN invalid_parameter_value OR unique_violation THEN
            RAISE WARNING 'removed job % (% %): %', policy.job_id, policy.proc, policy.config, SQLERRM USING HINT = 'Add the policy again.';
            DELETE FROM orochi_internal.job j WHERE j.job_id = policy.job_id;
        END;
    END LOOP;
END $$;

-- pg_dump asks another table for them.
ALTER EXTENSION orochi DROP TABLE orochi_internal.job;
ALTER EXTENSION orochi ADD TABLE orochi_internal.job;
ALTER EXTENSION orochi DROP SEQUENCE orochi_internal.job_job_id_seq;
ALTER EXTENSION orochi ADD SEQUENCE orochi_internal.job_job_id_seq;


-- Functions for time series

CREATE FUNCTION orochi_internal.time_bucket_months(bucket_width interval, ts timestamp, origin timestamp, "offset" interval) RETURNS timestamp
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'time_bucket_months_later_wrapper';
CREATE FUNCTION orochi_internal.time_bucket_date(bucket_width interval, ts date, origin date, "offset" interval) RETURNS date
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'time_bucket_date_wrapper';
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz, timezone text, origin timestamptz DEFAULT NULL, "offset" interval DEFAULT NULL)
    RETURNS timestamptz LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'time_bucket_zone_wrapper';
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamp, "offset" interval) RETURNS timestamp
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, timestamp '2000-01-03' + "offset")
        ELSE orochi_internal.time_bucket_months(bucket_width, ts, timestamp '2000-01-01', "offset") END;
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz, "offset" interval) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0'
            THEN date_bin(bucket_width, ts, (timestamp '2000-01-03' + "offset") AT TIME ZONE 'UTC')
        ELSE orochi_internal.time_bucket_months(bucket_width, ts AT TIME ZONE 'UTC', timestamp '2000-01-01', "offset") AT TIME ZONE 'UTC' END;
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts date, origin date) RETURNS date
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN origin IS NOT NULL THEN orochi_internal.time_bucket_date(bucket_width, ts, origin, NULL) END;
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts date) RETURNS date
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN orochi_internal.time_bucket_date(bucket_width, ts, NULL, NULL);
CREATE OR REPLACE FUNCTION orochi.time_bucket(bucket_width interval, ts date, "offset" interval) RETURNS date
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN "offset" IS NOT NULL THEN orochi_internal.time_bucket_date(bucket_width, ts, NULL, "offset") END;

-- The relations that hold the rows of a table: itself, or its partitions and theirs. They are not locked, and may be gone when they are looked at.
CREATE FUNCTION orochi_internal.leaves(relation regclass) RETURNS SETOF oid
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    WITH RECURSIVE part AS (
        SELECT c.oid, c.relkind FROM pg_catalog.pg_class c WHERE c.oid = relation
        UNION ALL
        SELECT c.oid, c.relkind FROM part p JOIN pg_catalog.pg_inherits i ON i.inhparent = p.oid JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid
            WHERE p.relkind = 'p' AND NOT i.inhdetachpending)
    SELECT p.oid FROM part p WHERE p.relkind <> 'p';
END;

CREATE OR REPLACE FUNCTION orochi.approximate_row_count(relation regclass) RETURNS bigint
    LANGUAGE sql STABLE PARALLEL SAFE
    RETURN (SELECT (SELECT COALESCE(sum(greatest(c.reltuples, 0)), 0)::bigint FROM orochi_internal.leaves(relation) l JOIN pg_catalog.pg_class c ON c.oid = l)
        FROM pg_catalog.pg_class t WHERE t.oid = relation);
CREATE OR REPLACE FUNCTION orochi.chunks_detailed_size(hypertable regclass)
    RETURNS TABLE (chunk regclass, table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT c.oid::regclass, s.main, s.indexes, greatest(s.total - s.main - s.indexes, 0), s.total
    FROM orochi_internal.leaves(hypertable) l JOIN pg_catalog.pg_class c ON c.oid = l,
        LATERAL (SELECT COALESCE(pg_catalog.pg_relation_size(c.oid), 0) AS main, COALESCE(pg_catalog.pg_indexes_size(c.oid), 0) AS indexes,
            COALESCE(pg_catalog.pg_total_relation_size(c.oid), 0) AS total) s
    ORDER BY c.relname, c.oid;
END;
CREATE OR REPLACE FUNCTION orochi.hypertable_detailed_size(hypertable regclass)
    RETURNS TABLE (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT s.* FROM pg_catalog.pg_class t,
        LATERAL (SELECT COALESCE(sum(s.table_bytes), 0)::bigint, COALESCE(sum(s.index_bytes), 0)::bigint, COALESCE(sum(s.toast_bytes), 0)::bigint,
            COALESCE(sum(s.total_bytes), 0)::bigint FROM orochi.chunks_detailed_size(hypertable) s) s
    WHERE t.oid = hypertable;
END;


-- Pipelines from files and Kafka

CREATE FUNCTION orochi_internal.pipeline_lives(pid int, since timestamptz) RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'pipeline_lives_wrapper';
CREATE FUNCTION orochi_internal.pipeline_rows() RETURNS SETOF record
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'pipeline_rows_wrapper';
CREATE FUNCTION orochi.create_pipeline(name text, source_type text, target regclass, format text, options jsonb, OUT pipeline_id bigint) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_pipeline_wrapper';
COMMENT ON FUNCTION orochi.create_pipeline(text, text, regclass, text, jsonb) IS 'makes a pipeline that writes what comes from a source to a table';
CREATE FUNCTION orochi_internal.pipelines_to_dump() RETURNS SETOF text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'pipelines_to_dump_wrapper';
CREATE FUNCTION orochi_internal.restore_pipeline(dumped text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'restore_pipeline_wrapper';
CREATE FUNCTION orochi.alter_pipeline(pipeline_id bigint, options jsonb) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'alter_pipeline_wrapper';
CREATE FUNCTION orochi.start_pipeline(pipeline_id bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'start_pipeline_wrapper';
CREATE FUNCTION orochi.pause_pipeline(pipeline_id bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'pause_pipeline_wrapper';
CREATE FUNCTION orochi.resume_pipeline(pipeline_id bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'resume_pipeline_wrapper';
CREATE FUNCTION orochi.stop_pipeline(pipeline_id bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'stop_pipeline_wrapper';
CREATE FUNCTION orochi.drop_pipeline(pipeline_id bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'drop_pipeline_wrapper';
COMMENT ON FUNCTION orochi.alter_pipeline(bigint, jsonb) IS 'changes options of a pipeline';
COMMENT ON FUNCTION orochi.start_pipeline(bigint) IS 'has a pipeline run from now on';
COMMENT ON FUNCTION orochi.pause_pipeline(bigint) IS 'has a pipeline rest for a while';
COMMENT ON FUNCTION orochi.resume_pipeline(bigint) IS 'has a pipeline go on that was paused';
COMMENT ON FUNCTION orochi.stop_pipeline(bigint) IS 'ends a pipeline until it is started again';
COMMENT ON FUNCTION orochi.drop_pipeline(bigint) IS 'removes a pipeline with its dead letters';

-- Pipelines: what they read, where the rows go, and how far they are. Written by the functions of sql.rs and by the processes of supervisor.rs and process.rs, which are
-- superusers here.

CREATE TABLE orochi_internal.pipeline (
    pipeline_id bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY,
    name        text NOT NULL UNIQUE,
    owner       regrole NOT NULL,
    source_type text NOT NULL,
    target      regclass NOT NULL,
    format      text NOT NULL,
    options     jsonb NOT NULL,
    -- Options that it cannot do without.
    missing     text[] NOT NULL,
    -- What its owner wants: `created`, `running`, `paused` or `stopped`.
    state       text NOT NULL DEFAULT 'created' CHECK (state IN ('created', 'running', 'paused', 'stopped')),
    created_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- Since when it has to run, when its process may be started next, and which that is.
    wanted_at   timestamptz,
    next_start  timestamptz NOT NULL DEFAULT '-infinity',
    pid         int,
    started_at  timestamptz,
    -- What keeps it from going on; if `waiting`, nobody has to do anything but whom it waits for.
    trouble     text,
    trouble_at  timestamptz,
    waiting     boolean NOT NULL DEFAULT false
);

-- How far a pipeline is in a file, a partition of a topic or an object: everything before `position` is in the target or among the dead letters.
CREATE TABLE orochi_internal.pipeline_checkpoint (
    pipeline_id bigint NOT NULL REFERENCES orochi_internal.pipeline ON DELETE CASCADE,
    source      text NOT NULL,
    position    bigint NOT NULL,
    -- Where it was before, as who has written it knew.
    previous    bigint,
    -- By what the source is known again.
    mark        text,
    messages    bigint NOT NULL DEFAULT 0,
    rows        bigint NOT NULL DEFAULT 0,
    rejected    bigint NOT NULL DEFAULT 0,
    bytes       bigint NOT NULL DEFAULT 0,
    updated_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (pipeline_id, source)
) WITH (fillfactor = 70);

-- Messages that the target did not take. One that is no text of the database has its bytes in `raw` instead.
CREATE TABLE orochi_internal.pipeline_dead_letter (
    letter_id   bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY,
    pipeline_id bigint NOT NULL REFERENCES orochi_internal.pipeline ON DELETE CASCADE,
    source      text NOT NULL,
    position    bigint NOT NULL,
    message     text,
    raw         bytea,
    sqlstate    text NOT NULL,
    error       text NOT NULL,
    detail      text,
    rejected_at timestamptz NOT NULL DEFAULT clock_timestamp()
);
CREATE INDEX ON orochi_internal.pipeline_dead_letter (pipeline_id);

-- Makes the process that calls it that of a pipeline, unless it is not wanted or there is another one.
CREATE FUNCTION orochi_internal.begin_pipeline(begun bigint, role oid) RETURNS SETOF orochi_internal.pipeline
    LANGUAGE sql
BEGIN ATOMIC
    UPDATE orochi_internal.pipeline SET pid = pg_backend_pid(), started_at = clock_timestamp()
        WHERE pipeline_id = begun AND owner = role AND state = 'running' AND missing = '{}' AND NOT orochi_internal.pipeline_lives(pid, started_at)
        RETURNING *;
END;

-- Notes how far a pipeline is, in the transaction that has written the rows. False if the process is not the pipeline's any more, or somebody else has gone on.
CREATE FUNCTION orochi_internal.advance_pipeline(advanced bigint, progress jsonb) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    written bigint;
BEGIN
    IF NOT EXISTS (SELECT FROM orochi_internal.pipeline WHERE pipeline_id = advanced AND pid = pg_backend_pid() AND state = 'running') THEN
        RETURN false;
    END IF;
    INSERT INTO orochi_internal.pipeline_checkpoint AS c (pipeline_id, source, position, previous, mark, messages, rows, rejected, bytes)
        SELECT advanced, p.source, p.position, p.previous, p.mark, p.messages, p.rows, p.rejected, p.bytes
        FROM jsonb_to_recordset(progress) AS p (source text, position bigint, previous bigint, mark text, messages bigint, rows bigint, rejected bigint, bytes bigint)
        ON CONFLICT (pipeline_id, source) DO UPDATE SET position = excluded.position, previous = excluded.previous, mark = excluded.mark,
            messages = c.messages + excluded.messages, rows = c.rows + excluded.rows, rejected = c.rejected + excluded.rejected,
            bytes = c.bytes + excluded.bytes, updated_at = clock_timestamp()
        WHERE c.position = excluded.previous;
    GET DIAGNOSTICS written = ROW_COUNT;
    RETURN written = jsonb_array_length(progress);
END $$;

-- Notes what keeps a pipeline from going on, or that nothing does.
CREATE FUNCTION orochi_internal.trouble_pipeline(troubled bigint, what text, is_waiting boolean) RETURNS void
    LANGUAGE sql
BEGIN ATOMIC
    UPDATE orochi_internal.pipeline SET trouble = what, waiting = is_waiting,
        trouble_at = CASE WHEN what IS NULL THEN NULL ELSE COALESCE(trouble_at, clock_timestamp()) END
        WHERE pipeline_id = troubled AND pid = pg_backend_pid();
END;

-- The next pipeline that has to run and has no process, with its owner. To be called again until there is none.
CREATE FUNCTION orochi_internal.pipeline_to_start(OUT pipeline bigint, OUT role oid) RETURNS record
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Pipelines go with their target.
    DELETE FROM orochi_internal.pipeline WHERE pipeline_id IN (SELECT p.pipeline_id FROM orochi_internal.pipeline p
        WHERE pg_table_is_visible(p.target) IS NULL FOR UPDATE SKIP LOCKED);
    LOOP
        -- One whose process keeps ending is not started all the time.
        UPDATE orochi_internal.pipeline p SET next_start = clock_timestamp() + interval '3 seconds'
            WHERE p.pipeline_id = (SELECT s.pipeline_id FROM orochi_internal.pipeline s
                WHERE s.state = 'running' AND s.missing = '{}' AND s.next_start <= clock_timestamp() AND NOT orochi_internal.pipeline_lives(s.pid, s.started_at)
                ORDER BY s.next_start, s.pipeline_id LIMIT 1 FOR UPDATE SKIP LOCKED)
            RETURNING p.pipeline_id, p.owner::oid INTO pipeline, role;
        EXIT WHEN pipeline IS NULL OR EXISTS (SELECT FROM pg_roles r WHERE r.oid = role AND r.rolcanlogin);
        UPDATE orochi_internal.pipeline p SET trouble = format('the owner of the pipeline, role "%s", is not permitted to log in', pg_get_userbyid(role)),
            trouble_at = COALESCE(p.trouble_at, clock_timestamp()), waiting = false WHERE p.pipeline_id = pipeline;
    END LOOP;
END $$;

CREATE VIEW orochi.pipelines AS
    SELECT p.pipeline_id, p.name, p.owner, p.source_type, p.target, p.format,
        CASE WHEN s.mine THEN p.options END AS options, p.missing,
        CASE WHEN p.state <> 'running' THEN p.state WHEN p.missing <> '{}' THEN 'incomplete' WHEN p.trouble IS NOT NULL AND p.waiting THEN 'waiting'
            WHEN p.trouble IS NOT NULL THEN 'failing' WHEN NOT s.lives AND NOT pg_catalog.pg_is_in_recovery() THEN 'starting' ELSE 'running' END AS status,
        CASE WHEN p.state IN ('running', 'paused') AND s.mine THEN p.trouble END AS detail,
        CASE WHEN s.lives THEN p.pid END AS pid, p.created_at, CASE WHEN s.lives THEN p.started_at END AS started_at
    FROM orochi_internal.pipeline p
    CROSS JOIN LATERAL (SELECT pg_catalog.pg_has_role(p.owner, 'USAGE') AS mine, orochi_internal.pipeline_lives(p.pid, p.started_at) AS lives) s
    WHERE pg_catalog.pg_table_is_visible(p.target) IS NOT NULL;
COMMENT ON VIEW orochi.pipelines IS 'pipelines of the database';

-- Whoever has the rights of a pipeline's owner may also delete its letters.
CREATE VIEW orochi.pipeline_dead_letters WITH (security_barrier) AS
    SELECT d.letter_id, d.pipeline_id, d.source, d.position, d.message, d.raw, d.sqlstate, d.error, d.detail, d.rejected_at
    FROM orochi_internal.pipeline_dead_letter d
    WHERE EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = d.pipeline_id AND pg_catalog.pg_has_role(p.owner, 'USAGE'));
COMMENT ON VIEW orochi.pipeline_dead_letters IS 'messages of pipelines that their targets did not take';

-- What pipeline_checkpoints() and pipeline_stats() may tell the current user.
CREATE VIEW orochi_internal.pipeline_progress WITH (security_barrier) AS
    SELECT c.* FROM orochi_internal.pipeline_checkpoint c
    WHERE EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = c.pipeline_id AND pg_catalog.pg_has_role(p.owner, 'USAGE'));
GRANT SELECT ON orochi.pipelines, orochi.pipeline_dead_letters, orochi_internal.pipeline_progress TO PUBLIC;
GRANT DELETE ON orochi.pipeline_dead_letters TO PUBLIC;

CREATE FUNCTION orochi.pipeline_status(pipeline_id bigint, OUT name text, OUT status text, OUT detail text, OUT missing text[], OUT pid int, OUT started_at timestamptz)
    RETURNS SETOF record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT p.name, p.status, p.detail, p.missing, p.pid, p.started_at FROM orochi.pipelines p WHERE p.pipeline_id = pipeline_status.pipeline_id;
END;
COMMENT ON FUNCTION orochi.pipeline_status(bigint) IS 'how a pipeline is, and what it lacks';

CREATE FUNCTION orochi.pipeline_checkpoints(pipeline_id bigint, OUT source text, OUT "position" bigint, OUT messages bigint, OUT rows bigint, OUT rejected bigint,
        OUT updated_at timestamptz) RETURNS SETOF record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT c.source, c.position, c.messages, c.rows, c.rejected, c.updated_at
        FROM orochi_internal.pipeline_progress c WHERE c.pipeline_id = pipeline_checkpoints.pipeline_id ORDER BY c.source;
END;
COMMENT ON FUNCTION orochi.pipeline_checkpoints(bigint) IS 'how far a pipeline is in each file, partition or object';

CREATE FUNCTION orochi.pipeline_stats(pipeline_id bigint, OUT messages bigint, OUT rows bigint, OUT rejected bigint, OUT bytes bigint, OUT last_message_at timestamptz)
    RETURNS record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT COALESCE(sum(c.messages), 0)::bigint, COALESCE(sum(c.rows), 0)::bigint, COALESCE(sum(c.rejected), 0)::bigint, COALESCE(sum(c.bytes), 0)::bigint,
            max(c.updated_at) FILTER (WHERE c.messages > 0)
        FROM orochi_internal.pipeline_progress c WHERE c.pipeline_id = pipeline_stats.pipeline_id;
END;
COMMENT ON FUNCTION orochi.pipeline_stats(bigint) IS 'what a pipeline has processed since it was made';

REVOKE EXECUTE ON FUNCTION orochi_internal.begin_pipeline(bigint, oid), orochi_internal.advance_pipeline(bigint, jsonb),
    orochi_internal.trouble_pipeline(bigint, text, boolean), orochi_internal.pipeline_to_start() FROM PUBLIC;

-- What pg_dump keeps of pipelines, as it keeps jobs: the table is always empty, its data is what a function tells the role that asks, and a row that is written to it becomes a
-- pipeline. How far it is belongs to the same snapshot as the rows of its target.
CREATE TABLE orochi_internal.dumped_pipeline (pipeline text);
GRANT SELECT, INSERT ON orochi_internal.dumped_pipeline TO PUBLIC;
SELECT pg_catalog.pg_extension_config_dump('orochi_internal.dumped_pipeline', 'WHERE false UNION ALL SELECT orochi_internal.pipelines_to_dump()');

-- The pipelines of whom a role has the rights, or all if it may read everything, each followed by its dead letters.
CREATE FUNCTION orochi_internal.pipelines_of(reader oid) RETURNS SETOF text
    LANGUAGE sql STABLE
BEGIN ATOMIC
    WITH known AS (
        SELECT p.*, format('%I.%I', n.nspname, c.relname) AS table_name FROM orochi_internal.pipeline p
            JOIN pg_class c ON c.oid = p.target JOIN pg_namespace n ON n.oid = c.relnamespace
            WHERE pg_has_role(reader, p.owner, 'USAGE') OR pg_has_role(reader, 'pg_read_all_data', 'USAGE'))
    SELECT d.dumped::text FROM (
        SELECT k.pipeline_id, 0::bigint AS letter_id, jsonb_build_object('pipeline_id', k.pipeline_id, 'name', k.name, 'owner', pg_get_userbyid(k.owner),
            'source_type', k.source_type, 'target', k.table_name, 'format', k.format, 'options', k.options, 'missing', k.missing, 'state', k.state,
            'created_at', k.created_at, 'checkpoints', COALESCE((SELECT jsonb_agg(to_jsonb(c)) FROM orochi_internal.pipeline_checkpoint c WHERE c.pipeline_id = k.pipeline_id), '[]')) AS dumped
            FROM known k
        UNION ALL SELECT l.pipeline_id, l.letter_id, jsonb_build_object('letter', to_jsonb(l))
            FROM orochi_internal.pipeline_dead_letter l JOIN known k USING (pipeline_id)) d
        ORDER BY d.pipeline_id, d.letter_id;
END;

-- Makes a pipeline again for a role. One that ran is paused: until the restore has ended, its target may lack rows, and the database from which it comes may still run it.
CREATE FUNCTION orochi_internal.restore_pipeline_for(dumped jsonb, reader oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    new_owner oid := to_regrole(quote_ident(dumped ->> 'owner'));
    new_target regclass := to_regclass(dumped ->> 'target');
    id bigint := dumped -> 'pipeline_id';
BEGIN
    IF dumped ? 'letter' THEN
        INSERT INTO orochi_internal.pipeline_dead_letter SELECT l.* FROM jsonb_populate_record(NULL::orochi_internal.pipeline_dead_letter, dumped -> 'letter') l
            WHERE EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = l.pipeline_id AND pg_has_role(reader, p.owner, 'USAGE'));
        PERFORM setval('orochi_internal.pipeline_dead_letter_letter_id_seq', (SELECT max(letter_id) FROM orochi_internal.pipeline_dead_letter));
        RETURN;
    ELSIF new_target IS NULL THEN
        RAISE WARNING 'pipeline % was left out because its target % does not exist', id, dumped ->> 'target';
        RETURN;
    ELSIF new_owner IS NULL OR NOT pg_has_role(reader, new_owner, 'USAGE') THEN
        RAISE WARNING 'pipeline % was that of role "%"', id, dumped ->> 'owner';
        new_owner := reader;
    END IF;
    INSERT INTO orochi_internal.pipeline (pipeline_id, name, owner, source_type, target, format, options, missing, state, created_at, trouble)
        SELECT id, p.name, new_owner, p.source_type, new_target, p.format, p.options, p.missing, CASE p.state WHEN 'running' THEN 'paused' ELSE p.state END, p.created_at,
            CASE p.state WHEN 'running' THEN 'it ran when it was dumped, and has been paused since it was restored' END
        FROM jsonb_populate_record(NULL::orochi_internal.pipeline, dumped - '{owner,target}'::text[]) p;
    INSERT INTO orochi_internal.pipeline_checkpoint SELECT c.* FROM jsonb_populate_recordset(NULL::orochi_internal.pipeline_checkpoint, dumped -> 'checkpoints') c;
    PERFORM setval('orochi_internal.pipeline_pipeline_id_seq', (SELECT max(pipeline_id) FROM orochi_internal.pipeline));
END $$;
REVOKE EXECUTE ON FUNCTION orochi_internal.pipelines_of(oid), orochi_internal.restore_pipeline_for(jsonb, oid) FROM PUBLIC;

CREATE FUNCTION orochi_internal.restore_dumped_pipeline() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.restore_pipeline(NEW.pipeline);
    RETURN NULL;
END $$;
CREATE TRIGGER restore BEFORE INSERT ON orochi_internal.dumped_pipeline FOR EACH ROW EXECUTE FUNCTION orochi_internal.restore_dumped_pipeline();
ALTER TABLE orochi_internal.dumped_pipeline ENABLE ALWAYS TRIGGER restore;


-- Monitoring and workers




-- Cluster

CREATE FUNCTION orochi.run_on_nodes(statement text, node_ids integer[] DEFAULT NULL) RETURNS TABLE (node_id integer, result text[])
    VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'run_on_nodes_wrapper';
COMMENT ON FUNCTION orochi.run_on_nodes(text, int[]) IS 'executes a statement on other nodes, in the current transaction';

CREATE FUNCTION orochi_internal.links() RETURNS SETOF text
    LANGUAGE c AS 'MODULE_PATHNAME', 'links_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.links() FROM PUBLIC;

CREATE FUNCTION orochi_internal.take_snapshot(number bigint, others bigint[]) RETURNS void
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'take_snapshot_wrapper';
CREATE FUNCTION orochi_internal.use_snapshot(number bigint) RETURNS boolean
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'use_snapshot_wrapper';
CREATE FUNCTION orochi_internal.changed_rows() RETURNS SETOF text
    LANGUAGE c AS 'MODULE_PATHNAME', 'changed_rows_wrapper';
CREATE FUNCTION orochi_internal.exchange_writes(writes text) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'exchange_writes_wrapper';

-- Nodes call it for each row that is written through a view WITH CHECK OPTION, or that ON CONFLICT meets behind a view.
CREATE FUNCTION orochi_internal.check_view(is_shown boolean, view_name name, is_conflict boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF is_shown THEN
        RETURN true;
    ELSIF is_conflict THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = pg_catalog.format('conflicting row is not visible through view "%s"', view_name);
    END IF;
    RAISE with_check_option_violation USING MESSAGE = pg_catalog.format('new row violates check option for view "%s"', view_name);
END $$;

-- What this node has decided about transactions that wrote on others. The worker of the database deletes what every participant has done.
CREATE TABLE orochi_internal.distributed_transaction (
    name         text PRIMARY KEY,
    is_committed boolean NOT NULL,
    participants int[] NOT NULL,
    decided_at   timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
COMMENT ON TABLE orochi_internal.distributed_transaction IS 'transactions that wrote on several nodes, until all of them have ended them';


-- Approximate aggregates and vectors

CREATE TYPE orochi.hyperloglog;
CREATE TYPE orochi.tdigest;
-- Type vector and what belongs to it. Its functions are made by functions.rs, arrays.rs and aggregates.rs.

CREATE TYPE orochi.vector;
CREATE FUNCTION orochi_internal.vector_in(cstring, oid, int) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_in_wrapper';
CREATE FUNCTION orochi_internal.vector_out(orochi.vector) RETURNS cstring LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_out_wrapper';
CREATE FUNCTION orochi_internal.vector_recv(internal, oid, int) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_recv_wrapper';
CREATE FUNCTION orochi_internal.vector_send(orochi.vector) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_send_wrapper';
CREATE FUNCTION orochi_internal.vector_typmod_in(cstring[]) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_typmod_in_wrapper';
CREATE TYPE orochi.vector (INPUT = orochi_internal.vector_in, OUTPUT = orochi_internal.vector_out, RECEIVE = orochi_internal.vector_recv, SEND = orochi_internal.vector_send,
    TYPMOD_IN = orochi_internal.vector_typmod_in, STORAGE = external);
COMMENT ON TYPE orochi.vector IS 'numbers of 32 bits each, such as an embedding';

CREATE FUNCTION orochi.l2_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l2_distance_wrapper';
COMMENT ON FUNCTION orochi.l2_distance(orochi.vector, orochi.vector) IS 'length of the difference';
CREATE FUNCTION orochi.inner_product(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_inner_product_wrapper';
COMMENT ON FUNCTION orochi.inner_product(orochi.vector, orochi.vector) IS 'sum of the products';
CREATE FUNCTION orochi.cosine_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_cosine_distance_wrapper';
COMMENT ON FUNCTION orochi.cosine_distance(orochi.vector, orochi.vector) IS '1 less the cosine of the angle';
CREATE FUNCTION orochi.l1_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l1_distance_wrapper';
COMMENT ON FUNCTION orochi.l1_distance(orochi.vector, orochi.vector) IS 'sum of the absolute differences';
CREATE FUNCTION orochi.vector_dims(orochi.vector) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_dims_wrapper';
COMMENT ON FUNCTION orochi.vector_dims(orochi.vector) IS 'number of dimensions';
CREATE FUNCTION orochi.vector_norm(orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_norm_wrapper';
COMMENT ON FUNCTION orochi.vector_norm(orochi.vector) IS 'length';
CREATE FUNCTION orochi.l2_normalize(orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l2_normalize_wrapper';
COMMENT ON FUNCTION orochi.l2_normalize(orochi.vector) IS 'the same direction with length 1';
CREATE FUNCTION orochi.binary_quantize(orochi.vector) RETURNS bit LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_binary_quantize_wrapper';
COMMENT ON FUNCTION orochi.binary_quantize(orochi.vector) IS 'whether each number is above 0';
CREATE FUNCTION orochi.subvector(orochi.vector, int, int) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_subvector_wrapper';
COMMENT ON FUNCTION orochi.subvector(orochi.vector, int, int) IS 'so many numbers from a place on, counted from 1';
CREATE FUNCTION orochi_internal.vector_add(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_add_wrapper';
CREATE FUNCTION orochi_internal.vector_sub(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sub_wrapper';
CREATE FUNCTION orochi_internal.vector_mul(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_mul_wrapper';
CREATE FUNCTION orochi_internal.vector_concat(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_concat_wrapper';
CREATE FUNCTION orochi_internal.vector_lt(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_lt_wrapper';
CREATE FUNCTION orochi_internal.vector_le(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_le_wrapper';
CREATE FUNCTION orochi_internal.vector_eq(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_eq_wrapper';
CREATE FUNCTION orochi_internal.vector_ne(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_ne_wrapper';
CREATE FUNCTION orochi_internal.vector_ge(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_ge_wrapper';
CREATE FUNCTION orochi_internal.vector_gt(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_gt_wrapper';
CREATE FUNCTION orochi_internal.vector_cmp(orochi.vector, orochi.vector) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_cmp_wrapper';
CREATE FUNCTION orochi_internal.vector_l2_squared_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l2_squared_distance_wrapper';
CREATE FUNCTION orochi_internal.vector_negative_inner_product(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_negative_inner_product_wrapper';
CREATE FUNCTION orochi_internal.vector_spherical_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_spherical_distance_wrapper';

CREATE FUNCTION orochi_internal.array_to_vector(int[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.array_to_vector(real[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.array_to_vector(float8[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.array_to_vector(numeric[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.vector_to_float4(orochi.vector, int, boolean) RETURNS real[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_to_float4_wrapper';
CREATE FUNCTION orochi_internal.vector_sized(orochi.vector, int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sized_wrapper';
CREATE CAST (int[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(int[], int, boolean) AS ASSIGNMENT;
CREATE CAST (real[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(real[], int, boolean) AS ASSIGNMENT;
CREATE CAST (float8[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(float8[], int, boolean) AS ASSIGNMENT;
CREATE CAST (numeric[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(numeric[], int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.vector AS real[]) WITH FUNCTION orochi_internal.vector_to_float4(orochi.vector, int, boolean) AS IMPLICIT;
CREATE CAST (orochi.vector AS orochi.vector) WITH FUNCTION orochi_internal.vector_sized(orochi.vector, int, boolean) AS IMPLICIT;

CREATE OPERATOR orochi.<-> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi.l2_distance, COMMUTATOR = <->);
CREATE OPERATOR orochi.<#> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_negative_inner_product, COMMUTATOR = <#>);
CREATE OPERATOR orochi.<=> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi.cosine_distance, COMMUTATOR = <=>);
CREATE OPERATOR orochi.<+> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi.l1_distance, COMMUTATOR = <+>);
CREATE OPERATOR orochi.+ (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_add, COMMUTATOR = +);
CREATE OPERATOR orochi.- (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_sub);
CREATE OPERATOR orochi.* (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_mul, COMMUTATOR = *);
CREATE OPERATOR orochi.|| (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_concat);
CREATE OPERATOR orochi.< (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_lt, COMMUTATOR = >, NEGATOR = >=, RESTRICT = scalarltsel, JOIN = scalarltjoinsel);
CREATE OPERATOR orochi.<= (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_le, COMMUTATOR = >=, NEGATOR = >, RESTRICT = scalarlesel, JOIN = scalarlejoinsel);
CREATE OPERATOR orochi.= (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_eq, COMMUTATOR = =, NEGATOR = <>, RESTRICT = eqsel, JOIN = eqjoinsel);
CREATE OPERATOR orochi.<> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_ne, COMMUTATOR = <>, NEGATOR = =, RESTRICT = neqsel, JOIN = neqjoinsel);
CREATE OPERATOR orochi.>= (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_ge, COMMUTATOR = <=, NEGATOR = <, RESTRICT = scalargesel, JOIN = scalargejoinsel);
CREATE OPERATOR orochi.> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_gt, COMMUTATOR = <, NEGATOR = <=, RESTRICT = scalargtsel, JOIN = scalargtjoinsel);
CREATE OPERATOR CLASS orochi.vector_ops DEFAULT FOR TYPE orochi.vector USING btree AS
    OPERATOR 1 orochi.<, OPERATOR 2 orochi.<=, OPERATOR 3 orochi.=, OPERATOR 4 orochi.>=, OPERATOR 5 orochi.>, FUNCTION 1 orochi_internal.vector_cmp(orochi.vector, orochi.vector);

CREATE FUNCTION orochi_internal.vector_sums_merge(internal, internal) RETURNS internal LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sums_merge_wrapper';
CREATE FUNCTION orochi_internal.vector_sums_serialize(internal) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sums_serialize_wrapper';
CREATE FUNCTION orochi_internal.vector_sums_deserialize(bytea, internal) RETURNS internal LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sums_deserialize_wrapper';
CREATE FUNCTION orochi_internal.vector_accumulate(internal, orochi.vector) RETURNS internal LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_accumulate_wrapper';
CREATE FUNCTION orochi_internal.vector_sum_result(internal) RETURNS orochi.vector LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sum_result_wrapper';
CREATE AGGREGATE orochi.sum(orochi.vector) (SFUNC = orochi_internal.vector_accumulate, STYPE = internal, FINALFUNC = orochi_internal.vector_sum_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.sum(orochi.vector) IS 'sum of each number';
CREATE FUNCTION orochi_internal.vector_avg_result(internal) RETURNS orochi.vector LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_avg_result_wrapper';
CREATE AGGREGATE orochi.avg(orochi.vector) (SFUNC = orochi_internal.vector_accumulate, STYPE = internal, FINALFUNC = orochi_internal.vector_avg_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.avg(orochi.vector) IS 'average of each number';

-- Type halfvec and what belongs to it. Its functions are made by functions.rs, arrays.rs and aggregates.rs.

CREATE TYPE orochi.halfvec;
CREATE FUNCTION orochi_internal.halfvec_in(cstring, oid, int) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_in_wrapper';
CREATE FUNCTION orochi_internal.halfvec_out(orochi.halfvec) RETURNS cstring LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_out_wrapper';
CREATE FUNCTION orochi_internal.halfvec_recv(internal, oid, int) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_recv_wrapper';
CREATE FUNCTION orochi_internal.halfvec_send(orochi.halfvec) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_send_wrapper';
CREATE FUNCTION orochi_internal.halfvec_typmod_in(cstring[]) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_typmod_in_wrapper';
CREATE TYPE orochi.halfvec (INPUT = orochi_internal.halfvec_in, OUTPUT = orochi_internal.halfvec_out, RECEIVE = orochi_internal.halfvec_recv, SEND = orochi_internal.halfvec_send,
    TYPMOD_IN = orochi_internal.halfvec_typmod_in, STORAGE = external);
COMMENT ON TYPE orochi.halfvec IS 'numbers of 16 bits each, such as an embedding';

CREATE FUNCTION orochi.l2_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l2_distance_wrapper';
COMMENT ON FUNCTION orochi.l2_distance(orochi.halfvec, orochi.halfvec) IS 'length of the difference';
CREATE FUNCTION orochi.inner_product(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_inner_product_wrapper';
COMMENT ON FUNCTION orochi.inner_product(orochi.halfvec, orochi.halfvec) IS 'sum of the products';
CREATE FUNCTION orochi.cosine_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_cosine_distance_wrapper';
COMMENT ON FUNCTION orochi.cosine_distance(orochi.halfvec, orochi.halfvec) IS '1 less the cosine of the angle';
CREATE FUNCTION orochi.l1_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l1_distance_wrapper';
COMMENT ON FUNCTION orochi.l1_distance(orochi.halfvec, orochi.halfvec) IS 'sum of the absolute differences';
CREATE FUNCTION orochi.vector_dims(orochi.halfvec) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_dims_wrapper';
COMMENT ON FUNCTION orochi.vector_dims(orochi.halfvec) IS 'number of dimensions';
CREATE FUNCTION orochi.l2_norm(orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_norm_wrapper';
COMMENT ON FUNCTION orochi.l2_norm(orochi.halfvec) IS 'length';
CREATE FUNCTION orochi.l2_normalize(orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l2_normalize_wrapper';
COMMENT ON FUNCTION orochi.l2_normalize(orochi.halfvec) IS 'the same direction with length 1';
CREATE FUNCTION orochi.binary_quantize(orochi.halfvec) RETURNS bit LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_binary_quantize_wrapper';
COMMENT ON FUNCTION orochi.binary_quantize(orochi.halfvec) IS 'whether each number is above 0';
CREATE FUNCTION orochi.subvector(orochi.halfvec, int, int) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_subvector_wrapper';
COMMENT ON FUNCTION orochi.subvector(orochi.halfvec, int, int) IS 'so many numbers from a place on, counted from 1';
CREATE FUNCTION orochi_internal.halfvec_add(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_add_wrapper';
CREATE FUNCTION orochi_internal.halfvec_sub(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_sub_wrapper';
CREATE FUNCTION orochi_internal.halfvec_mul(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_mul_wrapper';
CREATE FUNCTION orochi_internal.halfvec_concat(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_concat_wrapper';
CREATE FUNCTION orochi_internal.halfvec_lt(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_lt_wrapper';
CREATE FUNCTION orochi_internal.halfvec_le(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_le_wrapper';
CREATE FUNCTION orochi_internal.halfvec_eq(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_eq_wrapper';
CREATE FUNCTION orochi_internal.halfvec_ne(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_ne_wrapper';
CREATE FUNCTION orochi_internal.halfvec_ge(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_ge_wrapper';
CREATE FUNCTION orochi_internal.halfvec_gt(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_gt_wrapper';
CREATE FUNCTION orochi_internal.halfvec_cmp(orochi.halfvec, orochi.halfvec) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_cmp_wrapper';
CREATE FUNCTION orochi_internal.halfvec_l2_squared_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l2_squared_distance_wrapper';
CREATE FUNCTION orochi_internal.halfvec_negative_inner_product(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_negative_inner_product_wrapper';
CREATE FUNCTION orochi_internal.halfvec_spherical_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_spherical_distance_wrapper';

CREATE FUNCTION orochi_internal.array_to_halfvec(int[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.array_to_halfvec(real[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.array_to_halfvec(float8[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.array_to_halfvec(numeric[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.halfvec_to_float4(orochi.halfvec, int, boolean) RETURNS real[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_to_float4_wrapper';
CREATE FUNCTION orochi_internal.halfvec_sized(orochi.halfvec, int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_sized_wrapper';
CREATE CAST (int[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(int[], int, boolean) AS ASSIGNMENT;
CREATE CAST (real[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(real[], int, boolean) AS ASSIGNMENT;
CREATE CAST (float8[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(float8[], int, boolean) AS ASSIGNMENT;
CREATE CAST (numeric[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(numeric[], int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.halfvec AS real[]) WITH FUNCTION orochi_internal.halfvec_to_float4(orochi.halfvec, int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.halfvec AS orochi.halfvec) WITH FUNCTION orochi_internal.halfvec_sized(orochi.halfvec, int, boolean) AS IMPLICIT;

CREATE OPERATOR orochi.<-> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi.l2_distance, COMMUTATOR = <->);
CREATE OPERATOR orochi.<#> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_negative_inner_product, COMMUTATOR = <#>);
CREATE OPERATOR orochi.<=> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi.cosine_distance, COMMUTATOR = <=>);
CREATE OPERATOR orochi.<+> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi.l1_distance, COMMUTATOR = <+>);
CREATE OPERATOR orochi.+ (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_add, COMMUTATOR = +);
CREATE OPERATOR orochi.- (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_sub);
CREATE OPERATOR orochi.* (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_mul, COMMUTATOR = *);
CREATE OPERATOR orochi.|| (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_concat);
CREATE OPERATOR orochi.< (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_lt, COMMUTATOR = >, NEGATOR = >=, RESTRICT = scalarltsel, JOIN = scalarltjoinsel);
CREATE OPERATOR orochi.<= (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_le, COMMUTATOR = >=, NEGATOR = >, RESTRICT = scalarlesel, JOIN = scalarlejoinsel);
CREATE OPERATOR orochi.= (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_eq, COMMUTATOR = =, NEGATOR = <>, RESTRICT = eqsel, JOIN = eqjoinsel);
CREATE OPERATOR orochi.<> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_ne, COMMUTATOR = <>, NEGATOR = =, RESTRICT = neqsel, JOIN = neqjoinsel);
CREATE OPERATOR orochi.>= (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_ge, COMMUTATOR = <=, NEGATOR = <, RESTRICT = scalargesel, JOIN = scalargejoinsel);
CREATE OPERATOR orochi.> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_gt, COMMUTATOR = <, NEGATOR = <=, RESTRICT = scalargtsel, JOIN = scalargtjoinsel);
CREATE OPERATOR CLASS orochi.halfvec_ops DEFAULT FOR TYPE orochi.halfvec USING btree AS
    OPERATOR 1 orochi.<, OPERATOR 2 orochi.<=, OPERATOR 3 orochi.=, OPERATOR 4 orochi.>=, OPERATOR 5 orochi.>, FUNCTION 1 orochi_internal.halfvec_cmp(orochi.halfvec, orochi.halfvec);

CREATE FUNCTION orochi_internal.halfvec_accumulate(internal, orochi.halfvec) RETURNS internal LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_accumulate_wrapper';
CREATE FUNCTION orochi_internal.halfvec_sum_result(internal) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_sum_result_wrapper';
CREATE AGGREGATE orochi.sum(orochi.halfvec) (SFUNC = orochi_internal.halfvec_accumulate, STYPE = internal, FINALFUNC = orochi_internal.halfvec_sum_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.sum(orochi.halfvec) IS 'sum of each number';
CREATE FUNCTION orochi_internal.halfvec_avg_result(internal) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_avg_result_wrapper';
CREATE AGGREGATE orochi.avg(orochi.halfvec) (SFUNC = orochi_internal.halfvec_accumulate, STYPE = internal, FINALFUNC = orochi_internal.halfvec_avg_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.avg(orochi.halfvec) IS 'average of each number';

CREATE FUNCTION orochi_internal.vector_to_halfvec(orochi.vector, int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_to_halfvec_wrapper';
CREATE CAST (orochi.vector AS orochi.halfvec) WITH FUNCTION orochi_internal.vector_to_halfvec(orochi.vector, int, boolean) AS IMPLICIT;
CREATE FUNCTION orochi_internal.halfvec_to_vector(orochi.halfvec, int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_to_vector_wrapper';
CREATE CAST (orochi.halfvec AS orochi.vector) WITH FUNCTION orochi_internal.halfvec_to_vector(orochi.halfvec, int, boolean) AS ASSIGNMENT;
-- The access methods hnsw and ivfflat with an operator class for each type and distance. Names of access methods belong to the whole database: where another extension
-- has one of these, all else of Orochi works.

CREATE FUNCTION orochi_internal.hnsw_handler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'hnsw_handler_wrapper';
CREATE FUNCTION orochi_internal.ivfflat_handler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'ivfflat_handler_wrapper';
CREATE FUNCTION orochi_internal.order_vector_l2() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_l2_wrapper';
CREATE FUNCTION orochi_internal.order_vector_ip() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_ip_wrapper';
CREATE FUNCTION orochi_internal.order_vector_cosine() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_cosine_wrapper';
CREATE FUNCTION orochi_internal.order_vector_l1() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_l1_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_l2() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_l2_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_ip() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_ip_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_cosine() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_cosine_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_l1() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_l1_wrapper';

DO $$
DECLARE
    method text;
    class record;
BEGIN
    FOREACH method IN ARRAY '{hnsw, ivfflat}'::text[] LOOP
        IF EXISTS (SELECT FROM pg_catalog.pg_am WHERE amname = method) THEN
            RAISE WARNING 'access method "%" belongs to another extension, so columns of type orochi.vector cannot have such indexes', method
                USING HINT = 'To have them, drop that extension, drop orochi, and create it again.';
            CONTINUE;
        END IF;
        EXECUTE pg_catalog.format('CREATE ACCESS METHOD %1$I TYPE INDEX HANDLER orochi_internal.%1$s_handler', method);
        EXECUTE pg_catalog.format('COMMENT ON ACCESS METHOD %I IS %L', method, CASE method WHEN 'hnsw' THEN 'nearest vectors, by a graph' ELSE 'nearest vectors, by lists' END);
        FOR class IN SELECT t, m, o FROM unnest('{vector, halfvec}'::text[]) t, (VALUES ('l2', '<->'), ('ip', '<#>'), ('cosine', '<=>'), ('l1', '<+>')) v (m, o)
            WHERE method = 'hnsw' OR m <> 'l1'
        LOOP
            EXECUTE pg_catalog.format('CREATE OPERATOR CLASS orochi.%1$s_%2$s_ops %5$s FOR TYPE orochi.%1$s USING %4$I AS
                OPERATOR 1 orochi.%3$s (orochi.%1$s, orochi.%1$s) FOR ORDER BY pg_catalog.float_ops, FUNCTION 1 orochi_internal.order_%1$s_%2$s()',
                class.t, class.m, class.o, method, CASE WHEN method = 'ivfflat' AND class.t = 'vector' AND class.m = 'l2' THEN 'DEFAULT' END);
        END LOOP;
    END LOOP;
END $$;

CREATE FUNCTION orochi.create_vector_index(table_name regclass, column_name text, dimensions int, index_type text DEFAULT 'hnsw', distance_type text DEFAULT 'l2')
    RETURNS regclass LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    classes jsonb := '{"l2": "l2", "cosine": "cosine", "inner_product": "ip", "l1": "l1"}';
    type_name text;
    type_schema text;
    modifier int;
    before oid[];
BEGIN
    IF table_name IS NULL OR column_name IS NULL OR dimensions IS NULL OR dimensions < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'table_name, column_name and dimensions must be given, and dimensions be at least 1';
    ELSIF index_type IS NULL OR index_type NOT IN ('hnsw', 'ivfflat') THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unknown type of vector index: %L', index_type), HINT = 'There are hnsw and ivfflat.';
    ELSIF distance_type IS NULL OR NOT classes ? distance_type THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unknown distance: %L', distance_type), HINT = 'There are l2, cosine, inner_product and, for hnsw, l1.';
    END IF;
    SELECT t.typname, t.typnamespace::regnamespace, a.atttypmod INTO type_name, type_schema, modifier FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        WHERE a.attrelid = table_name AND a.attname = column_name AND a.attnum > 0 AND NOT a.attisdropped;
    IF type_name IS NULL THEN
        RAISE undefined_column USING MESSAGE = format('column "%s" of relation "%s" does not exist', column_name, table_name);
    ELSIF type_name NOT IN ('vector', 'halfvec') THEN
        RAISE datatype_mismatch USING MESSAGE = format('column "%s" is of type %s, not vector or halfvec', column_name, type_name);
    ELSIF modifier NOT IN (-1, dimensions) THEN
        RAISE invalid_parameter_value USING MESSAGE = format('column "%s" has %s dimensions, not %s', column_name, modifier, dimensions);
    END IF;
    before := ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = table_name);
    -- A column without dimensions is indexed as if it had them.
    EXECUTE format('CREATE INDEX ON %s USING %I (%s %s.%I)', table_name, index_type,
        CASE WHEN modifier = -1 THEN format('(%I::%s.%I(%s))', column_name, type_schema, type_name, dimensions) ELSE quote_ident(column_name) END,
        type_schema, format('%s_%s_ops', type_name, classes ->> distance_type));
    RETURN (SELECT indexrelid::regclass FROM pg_index WHERE indrelid = table_name AND indexrelid <> ALL (before));
END $$;
COMMENT ON FUNCTION orochi.create_vector_index(regclass, text, int, text, text) IS 'creates an index by which the nearest vectors are found';

CREATE FUNCTION orochi_internal.hyperloglog_add(state internal, value "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_add_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_add_precise(state internal, value "any", "precision" int) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_add_precise_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_count(state internal) RETURNS bigint
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_count_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_deserialize_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_in(cstring) RETURNS orochi.hyperloglog
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_in_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_merge_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_out(orochi.hyperloglog) RETURNS cstring
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_out_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_recv(internal) RETURNS orochi.hyperloglog
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_recv_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_send(orochi.hyperloglog) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_send_wrapper';
CREATE TYPE orochi.hyperloglog (
    INPUT = orochi_internal.hyperloglog_in, OUTPUT = orochi_internal.hyperloglog_out,
    RECEIVE = orochi_internal.hyperloglog_recv, SEND = orochi_internal.hyperloglog_send, STORAGE = extended);
COMMENT ON TYPE orochi.hyperloglog IS 'about how many different values there are, in a form that merges';
CREATE FUNCTION orochi_internal.hyperloglog_result(state internal) RETURNS orochi.hyperloglog
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_result_wrapper';
CREATE FUNCTION orochi.distinct_count(sketch orochi.hyperloglog) RETURNS bigint
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'distinct_count_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_serialize_wrapper';
CREATE FUNCTION orochi_internal.hyperloglog_union(state internal, value orochi.hyperloglog) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_union_wrapper';
CREATE AGGREGATE orochi.approx_count_distinct(value "any") (
    SFUNC = orochi_internal.hyperloglog_add, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_count,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.hyperloglog_agg(value "any") (
    SFUNC = orochi_internal.hyperloglog_add, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_result,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.hyperloglog_agg(value "any", "precision" int) (
    SFUNC = orochi_internal.hyperloglog_add_precise, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_result,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.rollup(sketch orochi.hyperloglog) (
    SFUNC = orochi_internal.hyperloglog_union, STYPE = internal, SSPACE = 14000, FINALFUNC = orochi_internal.hyperloglog_result,
    COMBINEFUNC = orochi_internal.hyperloglog_merge, SERIALFUNC = orochi_internal.hyperloglog_serialize,
    DESERIALFUNC = orochi_internal.hyperloglog_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.approx_count_distinct("any") IS 'about how many different values there are';
COMMENT ON AGGREGATE orochi.hyperloglog_agg("any") IS 'a sketch of the different values';
COMMENT ON AGGREGATE orochi.hyperloglog_agg("any", int) IS 'a sketch of the different values, with 2 to the power of the precision registers';
COMMENT ON AGGREGATE orochi.rollup(orochi.hyperloglog) IS 'one sketch of all that others have seen';
COMMENT ON FUNCTION orochi.distinct_count(orochi.hyperloglog) IS 'about how many different values a sketch has seen';

CREATE FUNCTION orochi_internal.median_add(state internal, value float8) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'median_add_wrapper';

CREATE FUNCTION orochi_internal.percentile_add(state internal, value float8, fraction float8) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'percentile_add_wrapper';
CREATE FUNCTION orochi_internal.percentile_result(state internal) RETURNS float8
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'percentile_result_wrapper';
CREATE FUNCTION orochi_internal.percentiles_add(state internal, value float8, fractions float8[]) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'percentiles_add_wrapper';
CREATE FUNCTION orochi_internal.percentiles_result(state internal) RETURNS float8[]
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'percentiles_result_wrapper';
CREATE FUNCTION orochi_internal.sample_add(state internal, value anyelement, size int) RETURNS internal
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'sample_add_wrapper';
CREATE FUNCTION orochi_internal.sample_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sample_deserialize_wrapper';
CREATE FUNCTION orochi_internal.sample_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'sample_merge_wrapper';
CREATE FUNCTION orochi_internal.sample_result(state internal, value anyelement, size int) RETURNS anyarray
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'sample_result_wrapper';
CREATE FUNCTION orochi_internal.sample_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sample_serialize_wrapper';
CREATE AGGREGATE orochi.reservoir_sample(value anyelement, size int) (
    SFUNC = orochi_internal.sample_add, STYPE = internal, FINALFUNC = orochi_internal.sample_result, FINALFUNC_EXTRA,
    COMBINEFUNC = orochi_internal.sample_merge, SERIALFUNC = orochi_internal.sample_serialize,
    DESERIALFUNC = orochi_internal.sample_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.reservoir_sample(anyelement, int) IS 'values of some rows, each row with the same probability';
CREATE FUNCTION orochi_internal.tdigest_add(state internal, value float8, size int) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_add_wrapper';
CREATE FUNCTION orochi_internal.tdigest_deserialize(bytes bytea, state internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_deserialize_wrapper';
CREATE FUNCTION orochi_internal.tdigest_in(cstring) RETURNS orochi.tdigest
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_in_wrapper';
CREATE FUNCTION orochi_internal.tdigest_merge(state internal, other internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_merge_wrapper';
CREATE FUNCTION orochi_internal.tdigest_out(orochi.tdigest) RETURNS cstring
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_out_wrapper';
CREATE FUNCTION orochi_internal.tdigest_recv(internal) RETURNS orochi.tdigest
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_recv_wrapper';
CREATE FUNCTION orochi_internal.tdigest_send(orochi.tdigest) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_send_wrapper';
CREATE TYPE orochi.tdigest (
    INPUT = orochi_internal.tdigest_in, OUTPUT = orochi_internal.tdigest_out,
    RECEIVE = orochi_internal.tdigest_recv, SEND = orochi_internal.tdigest_send, STORAGE = extended);
COMMENT ON TYPE orochi.tdigest IS 'a distribution of numbers, in a form that merges';
CREATE FUNCTION orochi.mean(digest orochi.tdigest) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'digest_mean_wrapper';
COMMENT ON FUNCTION orochi.mean(orochi.tdigest) IS 'average of the values that a digest has seen';
CREATE FUNCTION orochi.approx_percentile(fraction float8, digest orochi.tdigest) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'digest_percentile_wrapper';
COMMENT ON FUNCTION orochi.approx_percentile(float8, orochi.tdigest) IS 'about the value below which a fraction of all lies';
CREATE FUNCTION orochi.num_vals(digest orochi.tdigest) RETURNS bigint
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'digest_num_vals_wrapper';
COMMENT ON FUNCTION orochi.num_vals(orochi.tdigest) IS 'number of values that a digest has seen';
CREATE FUNCTION orochi.approx_percentile_rank(value float8, digest orochi.tdigest) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'digest_percentile_rank_wrapper';
COMMENT ON FUNCTION orochi.approx_percentile_rank(float8, orochi.tdigest) IS 'about the fraction of all values that lie below one';
CREATE FUNCTION orochi_internal.tdigest_result(state internal) RETURNS orochi.tdigest
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_result_wrapper';
CREATE FUNCTION orochi_internal.tdigest_serialize(state internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_serialize_wrapper';
CREATE FUNCTION orochi_internal.tdigest_union(state internal, value orochi.tdigest) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_union_wrapper';
CREATE AGGREGATE orochi.approx_median(value float8) (
    SFUNC = orochi_internal.median_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.percentile_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.approx_percentile(value float8, fraction float8) (
    SFUNC = orochi_internal.percentile_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.percentile_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.approx_percentile(value float8, fractions float8[]) (
    SFUNC = orochi_internal.percentiles_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.percentiles_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.tdigest_agg(value float8, size int) (
    SFUNC = orochi_internal.tdigest_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.tdigest_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.tdigest_agg(value float8) (
    SFUNC = orochi_internal.median_add, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.tdigest_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
CREATE AGGREGATE orochi.rollup(digest orochi.tdigest) (
    SFUNC = orochi_internal.tdigest_union, STYPE = internal, SSPACE = 12000, FINALFUNC = orochi_internal.tdigest_result,
    COMBINEFUNC = orochi_internal.tdigest_merge, SERIALFUNC = orochi_internal.tdigest_serialize,
    DESERIALFUNC = orochi_internal.tdigest_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.approx_median(float8) IS 'about the value below which half of all lie';
COMMENT ON AGGREGATE orochi.approx_percentile(float8, float8) IS 'about the value below which a fraction of all lies';
COMMENT ON AGGREGATE orochi.approx_percentile(float8, float8[]) IS 'about the values below which some fractions of all lie';
COMMENT ON AGGREGATE orochi.tdigest_agg(float8) IS 'a digest of the distribution of numbers';
COMMENT ON AGGREGATE orochi.tdigest_agg(float8, int) IS 'a digest of the distribution of numbers, with so many centroids';
COMMENT ON AGGREGATE orochi.rollup(orochi.tdigest) IS 'one digest of all that others have seen';

-- Clusters: nodes.
CREATE FUNCTION orochi_internal.cluster_message(message bytea) RETURNS bytea
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'cluster_message_wrapper';
CREATE FUNCTION orochi_internal.cluster_candidate(port int) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'cluster_candidate_wrapper';
CREATE FUNCTION orochi_internal.cluster_join(invitation text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'cluster_join_wrapper';
CREATE FUNCTION orochi_internal.nodes(OUT node int, OUT host text, OUT port int, OUT is_here boolean, OUT shards bigint) RETURNS SETOF record
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'nodes_wrapper';
CREATE FUNCTION orochi.add_node(host text, port int) RETURNS int
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'add_node_wrapper';
CREATE FUNCTION orochi.remove_node(node int) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'remove_node_wrapper';
CREATE FUNCTION orochi.cluster_health() RETURNS TABLE (node int, role text, leader int, term bigint, quorum boolean, reachable boolean, lag bigint, detail text)
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'cluster_health_wrapper';
CREATE FUNCTION orochi.raft_node_status() RETURNS TABLE (node int, member bigint, role text, term bigint, leader bigint, last_entry bigint, applied bigint,
    snapshot bigint, voters bigint[], map_version bigint)
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'raft_node_status_wrapper';
CREATE FUNCTION orochi.raft_step_down() RETURNS int
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raft_step_down_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.cluster_message(bytea), orochi_internal.cluster_candidate(int), orochi_internal.cluster_join(text) FROM PUBLIC;
REVOKE EXECUTE ON FUNCTION orochi.add_node(text, int), orochi.remove_node(int), orochi.raft_step_down() FROM PUBLIC;
CREATE VIEW orochi.nodes AS SELECT node, host, port, is_here, shards FROM orochi_internal.nodes();
GRANT SELECT ON orochi.nodes TO PUBLIC;
COMMENT ON VIEW orochi.nodes IS 'the servers of this cluster, and how many shards each holds; a server alone is the only one';
COMMENT ON FUNCTION orochi.add_node(text, int) IS 'makes the server at an address a node of this cluster, which begins with the first';
COMMENT ON FUNCTION orochi.remove_node(int) IS 'lets a node go that holds no shards';
COMMENT ON FUNCTION orochi.cluster_health() IS 'who leads, which nodes can be reached, and whether most of them can';
COMMENT ON FUNCTION orochi.raft_node_status() IS 'the consensus as this node sees it';
COMMENT ON FUNCTION orochi.raft_step_down() IS 'has another node lead if this one does';

-- What setval() becomes on a cluster. Each node goes on with the first of its own numbers from there, so that they stay unique.
CREATE FUNCTION orochi_internal.set_sequence(counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    own text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = counter) THEN
        RAISE undefined_table USING MESSAGE = format('relation with OID %s does not exist', counter::oid);
    ELSIF NOT EXISTS (SELECT FROM pg_depend d JOIN pg_sequence s ON s.seqrelid = d.objid AND s.seqincrement > 1
            JOIN pg_seclabel l ON l.objoid = d.refobjid AND l.classoid = d.refclassid AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
            WHERE d.classid = 'pg_class'::regclass AND d.objid = counter AND d.deptype IN ('a', 'i')) THEN
        RETURN (SELECT result FROM setval(counter, number, is_called) result);
    END IF;
    own := format('SELECT FROM pg_catalog.pg_sequence s, pg_catalog.setval(s.seqrelid, %2$s + pg_catalog.mod(pg_catalog.mod(s.seqstart - %2$s, s.seqincrement)
        + s.seqincrement, s.seqincrement), false) WHERE s.seqrelid = %1$L::pg_catalog.regclass', counter, format('(%s)::pg_catalog.int8', number + is_called::int));
    EXECUTE own;
    PERFORM FROM orochi.run_on_nodes(own);
    RETURN number;
END $$;

-- A table that refers to a distributed one, and is on one node alone: other nodes could delete what its rows refer to. So it has no rows until it is distributed, too.
CREATE FUNCTION orochi_internal.wait_for_distribution() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    other text;
BEGIN
    SELECT k.confrelid::regclass::text INTO other FROM pg_constraint k
        JOIN pg_seclabel l ON l.objoid = k.confrelid AND l.classoid = 'pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
        WHERE k.conrelid = TG_RELID AND k.contype = 'f' AND l.label <> 'reference' LIMIT 1;
    IF other IS NOT NULL AND EXISTS (SELECT FROM orochi_internal.nodes() OFFSET 1) THEN
        RAISE feature_not_supported USING MESSAGE = format('cannot write to table %s, which is on this node alone and refers to distributed table %s', TG_RELID::regclass, other),
            HINT = 'Distribute it, too, with orochi.create_distributed_table(), or drop the foreign key.';
    END IF;
    RETURN NULL;
END $$;


-- Where the types vector and halfvec are, with their functions, operators and operator classes: in schema public, where programs for pgvector look for them, unless
-- something else has these names there.

CREATE FUNCTION orochi_internal.move_vectors(target text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    member oid[] := ARRAY(SELECT d.objid FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
        WHERE d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e' AND e.extname = 'orochi');
    types oid[] := ARRAY(SELECT oid FROM pg_type WHERE oid = ANY (member) AND typname IN ('vector', 'halfvec'));
    statement text;
BEGIN
    -- Types come last, for the others are called by them.
    FOREACH statement IN ARRAY ARRAY(
        SELECT format('%s %s', CASE prokind WHEN 'a' THEN 'AGGREGATE' ELSE 'FUNCTION' END, oid::regprocedure) FROM pg_proc
            WHERE oid = ANY (member) AND pronamespace <> 'orochi_internal'::regnamespace AND (prorettype = ANY (types) OR proargtypes::oid[] && types)
        UNION ALL SELECT format('OPERATOR %s', oid::regoperator) FROM pg_operator WHERE oid = ANY (member) AND oprleft = ANY (types)
        UNION ALL SELECT format('OPERATOR CLASS %s.%I USING %I', opcnamespace::regnamespace, opcname, amname)
            FROM pg_opclass c JOIN pg_am a ON a.oid = opcmethod WHERE c.oid = ANY (member) AND opcintype = ANY (types)
        UNION ALL SELECT format('OPERATOR FAMILY %s.%I USING %I', opfnamespace::regnamespace, opfname, amname)
            FROM pg_opfamily f JOIN pg_am a ON a.oid = opfmethod JOIN pg_opclass c ON opcfamily = f.oid WHERE c.oid = ANY (member) AND opcintype = ANY (types)
        UNION ALL SELECT format('TYPE %s', oid::regtype) FROM pg_type WHERE oid = ANY (types))
    LOOP
        EXECUTE format('ALTER %s SET SCHEMA %I', statement, target);
    END LOOP;
END $$;

-- Called before pgvector is created: gives it the names of access methods and types.
CREATE FUNCTION orochi_internal.make_room_for_pgvector() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    used text;
    statement text;
    owned oid[] := ARRAY(SELECT a.oid FROM pg_am a JOIN pg_depend d ON d.classid = 'pg_am'::regclass AND d.objid = a.oid JOIN pg_extension e ON e.oid = d.refobjid
        WHERE d.refclassid = 'pg_extension'::regclass AND e.extname = 'orochi' AND amname IN ('hnsw', 'ivfflat'));
BEGIN
    SELECT string_agg(oid::regclass::text, ', ' ORDER BY oid::regclass::text) INTO used FROM pg_class WHERE relam = ANY (owned) AND relkind IN ('i', 'I');
    IF used IS NOT NULL THEN
        RAISE object_in_use USING MESSAGE = 'cannot create extension "vector" while Orochi has indexes of vectors', DETAIL = format('Indexes: %s', used),
            HINT = 'Programs for pgvector work with Orochi''s own types and indexes. To have pgvector nevertheless, drop these indexes first.';
    END IF;
    FOREACH statement IN ARRAY ARRAY(
        SELECT format('OPERATOR CLASS %s.%I USING %I', opcnamespace::regnamespace, opcname, amname) FROM pg_opclass JOIN pg_am a ON a.oid = opcmethod WHERE a.oid = ANY (owned)
        UNION ALL SELECT format('OPERATOR FAMILY %s.%I USING %I', opfnamespace::regnamespace, opfname, amname) FROM pg_opfamily JOIN pg_am a ON a.oid = opfmethod WHERE a.oid = ANY (owned)
        UNION ALL SELECT format('ACCESS METHOD %I', amname) FROM pg_am WHERE oid = ANY (owned))
    LOOP
        EXECUTE format('ALTER EXTENSION orochi DROP %s', statement);
    END LOOP;
    FOR statement IN SELECT amname FROM pg_am WHERE oid = ANY (owned) LOOP
        EXECUTE format('DROP ACCESS METHOD %I CASCADE', statement);
    END LOOP;
    PERFORM orochi_internal.move_vectors('orochi');
END $$;
REVOKE EXECUTE ON FUNCTION orochi_internal.move_vectors(text), orochi_internal.make_room_for_pgvector() FROM PUBLIC;

DO $$
BEGIN
    IF pg_catalog.to_regnamespace('public') IS NOT NULL AND pg_catalog.to_regtype('public.vector') IS NULL AND pg_catalog.to_regtype('public.halfvec') IS NULL THEN
        PERFORM orochi_internal.move_vectors('public');
    END IF;
END $$;


-- Distributed tables

CREATE FUNCTION orochi_internal.attach_shard(table_name regclass, part regclass, shard int) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'attach_shard_wrapper';

CREATE FUNCTION orochi_internal.set_index_valid(index_name regclass, is_valid boolean) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'set_index_valid_wrapper';

CREATE FUNCTION orochi.create_distributed_table(table_name regclass, distribution_column TEXT, shard_count INT DEFAULT NULL, colocate_with TEXT DEFAULT 'default') RETURNS void
    VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'create_distributed_table_wrapper';

CREATE FUNCTION orochi.create_reference_table(table_name regclass) RETURNS void
    STRICT VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'create_reference_table_wrapper';

CREATE FUNCTION orochi.undistribute_table(table_name regclass) RETURNS void
    STRICT VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'undistribute_table_wrapper';

CREATE FUNCTION orochi.get_shard_for_value(table_name regclass, value "any") RETURNS int
    LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'get_shard_for_value_wrapper';
COMMENT ON FUNCTION orochi.get_shard_for_value(regclass, "any") IS 'the shard that has the rows with a value in the distribution column';

CREATE FUNCTION orochi.hash_value(value "any") RETURNS numeric
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'hash_value_wrapper';
COMMENT ON FUNCTION orochi.hash_value("any") IS 'the hash of a value, whose remainder by the number of shards is the shard of rows with the value';

COMMENT ON FUNCTION orochi.create_distributed_table(regclass, text, int, text) IS 'makes a table one that is partitioned by the hash of a column into shards';
COMMENT ON FUNCTION orochi.create_reference_table(regclass) IS 'makes a table one that is whole on every node';
COMMENT ON FUNCTION orochi.undistribute_table(regclass) IS 'makes a table of the cluster an ordinary one of this node, with all its rows';

CREATE VIEW orochi.distributed_tables AS
    SELECT c.oid::regclass AS table_name, a.attname AS distribution_column, substring(l.label FROM '^shards=(\d+)')::int AS shard_count,
        substring(l.label FROM ', group=(.*)') AS colocation_group, pg_catalog.pg_get_userbyid(c.relowner) AS owner
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
    LEFT JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = p.partattrs[0];
COMMENT ON VIEW orochi.distributed_tables IS 'tables that are distributed by the hash of a column, and those without one, which are whole on every node';
GRANT SELECT ON orochi.distributed_tables TO PUBLIC;

CREATE FUNCTION orochi_internal.create_shard(table_name regclass, access_method text, shard int) RETURNS regclass
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'create_shard_wrapper';

CREATE FUNCTION orochi_internal.run_here(statements text, search_path text) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'run_here_wrapper';

CREATE FUNCTION orochi_internal.run_statement(statement text, search_path text, added_values jsonb) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'run_statement_wrapper';

CREATE FUNCTION orochi_internal.explain_next(instruments int) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'explain_next_wrapper';

CREATE FUNCTION orochi_internal.last_explained() RETURNS text
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'last_explained_wrapper';

CREATE FUNCTION orochi_internal.shard_nodes() RETURNS TABLE (colocation_group text, shard int, node int)
    LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'shard_nodes_wrapper';

CREATE FUNCTION orochi.shard_status(table_name regclass) RETURNS TABLE (shard INT, node INT, rows bigint, bytes bigint, state TEXT)
    STRICT VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'shard_status_wrapper';

CREATE FUNCTION orochi_internal.local_shards(table_name regclass) RETURNS TABLE (shard int, part regclass, rows bigint, bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT (regexp_match(pg_get_expr(c.relpartbound, c.oid), 'remainder (\d+)'))[1]::int, c.oid::regclass, orochi.approximate_row_count(c.oid::regclass),
        orochi.hypertable_size(c.oid::regclass)
    FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid WHERE i.inhparent = table_name;
END;
COMMENT ON FUNCTION orochi.shard_status(regclass) IS 'the shards of a distributed table: their nodes, sizes, and whether they are there';

CREATE VIEW orochi.shards AS
    SELECT d.table_name, s.shard, coalesce(n.node, 1) AS node, d.colocation_group
    FROM orochi.distributed_tables d CROSS JOIN LATERAL generate_series(0, d.shard_count - 1) s(shard)
    LEFT JOIN orochi_internal.shard_nodes() n ON n.colocation_group = d.colocation_group AND n.shard = s.shard;
COMMENT ON VIEW orochi.shards IS 'the node of each shard of distributed tables; a server alone is node 1';
GRANT SELECT ON orochi.shards TO PUBLIC;

CREATE FUNCTION orochi_internal.table_statements(table_name regclass) RETURNS SETOF text
    LANGUAGE c STABLE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'table_statements_wrapper';


-- Parts of aggregates and of the processes of jobs are nobody's to call.
DO $$
DECLARE
    part regprocedure;
BEGIN
    FOR part IN SELECT p.oid FROM pg_catalog.pg_proc p WHERE p.pronamespace = 'orochi_internal'::regnamespace
        AND (p.prorettype = 'internal'::regtype OR 'internal'::regtype = ANY (p.proargtypes::oid[])
            OR p.proname = ANY ('{first_last_result, histogram_add, histogram_merge, next_start, end_run, schedule, begin_run, job_statement, end_lost_runs, next_job,
                jobs_of, restore_job_for}'))
    LOOP
        EXECUTE format('REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC', part);
    END LOOP;
END $$;


-- Tiers

CREATE FUNCTION orochi.move_chunk_to_tier(chunk regclass, tier text) RETURNS regclass
    STRICT VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'move_chunk_to_tier_wrapper';
COMMENT ON FUNCTION orochi.move_chunk_to_tier(regclass, text) IS
    'moves a chunk: hot is the heap, warm is columnar, cold has its values in the object store, frozen is cold and not read by accident';
CREATE FUNCTION orochi.tier_status(table_name regclass) RETURNS TABLE (chunk regclass, tier text, stripes int, cold_stripes int, cold_bytes bigint,
    local_bytes bigint, moved_at timestamptz) STRICT VOLATILE PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', 'tier_status_wrapper';
COMMENT ON FUNCTION orochi.tier_status(regclass) IS 'tier of each chunk of a table, and what it has here and in the object store';

-- Each move to the bucket has a group of objects, which is noted before the first of them is stored. `live` says which of its stripes were there when it was last looked at.
CREATE TABLE orochi_internal.object_group (
    group_id   bigint PRIMARY KEY,
    -- A copy of the database has the same rows, and must not delete what the original needs.
    database   oid NOT NULL,
    chunk      oid NOT NULL,
    made_at    timestamptz NOT NULL DEFAULT now(),
    live       bigint[],
    unused_at  timestamptz
);

-- Objects that no stripe needs any more.
CREATE TABLE orochi_internal.unused_object (
    key        text PRIMARY KEY,
    unused_at  timestamptz NOT NULL DEFAULT now(),
    -- Standbys that have not come so far may still read it.
    unused_lsn pg_lsn NOT NULL
);

-- By what the database knows its own list of needed objects in the bucket, of which it has one at most: where it is, and what it has written there.
CREATE TABLE orochi_internal.object_holder (
    holder     bigint NOT NULL,
    place      text NOT NULL,
    tokens     bigint[] NOT NULL
);

CREATE TABLE orochi_internal.tier_transition (
    transition_id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    chunk         oid NOT NULL,
    chunk_name    text NOT NULL,
    from_tier     text NOT NULL,
    to_tier       text NOT NULL,
    moved_at      timestamptz NOT NULL DEFAULT clock_timestamp(),
    moved_by      name NOT NULL,
    stripes       int NOT NULL,
    bytes         bigint NOT NULL
);
CREATE INDEX ON orochi_internal.tier_transition (chunk, moved_at);

CREATE VIEW orochi.tier_transitions AS
    SELECT t.transition_id, t.chunk_name AS chunk, t.from_tier, t.to_tier, t.moved_at, t.moved_by, t.stripes, t.bytes
    FROM orochi_internal.tier_transition t LEFT JOIN pg_catalog.pg_class c ON c.oid = t.chunk
    WHERE pg_catalog.pg_has_role('pg_monitor', 'USAGE') OR pg_catalog.pg_has_role(c.relowner, 'USAGE');
COMMENT ON VIEW orochi.tier_transitions IS 'moves of chunks from tier to tier, of the chunks that one owns';
GRANT SELECT ON orochi.tier_transitions TO PUBLIC;

-- What is wrong with the thresholds of a tiering policy; NULL if nothing is.
CREATE FUNCTION orochi_internal.thresholds_problem(thresholds jsonb) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
    RETURN CASE WHEN jsonb_typeof(thresholds) IS DISTINCT FROM 'object' THEN 'invalid thresholds'
        ELSE (SELECT format('invalid %s', t.key) FROM jsonb_each(thresholds) t
            WHERE t.key <> ALL ('{hot_threshold_hours,warm_threshold_days,cold_threshold_days,frozen_threshold_days}') OR jsonb_typeof(t.value) <> 'number'
                OR t.value::numeric <> trunc(t.value::numeric)
                OR t.value::numeric NOT BETWEEN CASE WHEN t.key IN ('cold_threshold_days', 'frozen_threshold_days') THEN -1 ELSE 0 END AND 1000000
            LIMIT 1) END;

-- The chunks that a run of a tiering policy has to move, and where to. Thresholds that the policy does not have are those of the settings. Nothing is moved to a warmer tier.
CREATE FUNCTION orochi_internal.chunks_to_move(config jsonb) RETURNS TABLE (chunk regclass, tier text)
    LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    tiers text[] := '{hot,warm,cold,frozen}';
    days int[] := ARRAY(SELECT COALESCE((config -> 'thresholds' ->> name)::int, current_setting('orochi.' || name)::int)
        FROM unnest('{warm_threshold_days,cold_threshold_days,frozen_threshold_days}'::text[]) WITH ORDINALITY t (name, place) ORDER BY place);
    hot interval := make_interval(hours => COALESCE((config -> 'thresholds' ->> 'hot_threshold_hours')::int, current_setting('orochi.hot_threshold_hours')::int));
BEGIN
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % is gone', config ->> 'hypertable';
        RETURN;
    END IF;
    RETURN QUERY
        WITH wanted AS (
            SELECT c.chunk, max(p.place) AS place
            FROM generate_subscripts(days, 1) p (place),
                LATERAL orochi.show_chunks(hypertable, older_than => greatest(hot, make_interval(days => days[p.place]))) c (chunk)
            WHERE days[p.place] >= 0 GROUP BY c.chunk)
        SELECT w.chunk, tiers[w.place + 1] FROM wanted w
        WHERE EXISTS (SELECT FROM orochi.tier_status(w.chunk) s WHERE array_position(tiers, s.tier) < w.place + 1
            OR (w.place > 1 AND array_position(tiers, s.tier) = w.place + 1 AND s.stripes > s.cold_stripes))
        ORDER BY w.place, w.chunk;
END $$;

-- Moves a chunk, unless it is gone. False if others use it.
CREATE FUNCTION orochi_internal.move_old_chunk(chunk regclass, tier text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
BEGIN
    PERFORM orochi.move_chunk_to_tier(chunk, tier);
    RETURN true;
EXCEPTION
    WHEN lock_not_available THEN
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
BEGIN
    FOR move IN SELECT m.chunk, m.tier FROM orochi_internal.chunks_to_move(config) m LOOP
        IF NOT orochi_internal.move_old_chunk(move.chunk, move.tier) THEN
            busy := busy OPERATOR(pg_catalog.+) 1;
        END IF;
        COMMIT;
    END LOOP;
    IF busy OPERATOR(pg_catalog.>) 0 THEN
        RAISE lock_not_available USING MESSAGE = pg_catalog.format('could not move %s chunks of hypertable "%s", because others use them', busy,
            orochi_internal.policy_hypertable(config));
    END IF;
END $$;
COMMENT ON PROCEDURE orochi.policy_tiering(int, jsonb) IS 'moves the chunks of config.hypertable to the tiers that config.thresholds say';

CREATE FUNCTION orochi.set_tiering_policy(hypertable regclass, hot_threshold_hours int DEFAULT NULL, warm_threshold_days int DEFAULT NULL,
    cold_threshold_days int DEFAULT NULL, frozen_threshold_days int DEFAULT NULL, schedule_interval interval DEFAULT '1 hour',
    initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    thresholds jsonb := jsonb_strip_nulls(jsonb_build_object('hot_threshold_hours', hot_threshold_hours, 'warm_threshold_days', warm_threshold_days,
        'cold_threshold_days', cold_threshold_days, 'frozen_threshold_days', frozen_threshold_days));
    problem text := orochi_internal.thresholds_problem(thresholds);
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = problem,
            HINT = 'A threshold is the age from which a chunk is on the tier. With -1 no chunk becomes cold, or frozen.';
    END IF;
    -- Says what is wrong with the table before a job finds out.
    PERFORM orochi.show_chunks(hypertable, older_than => interval '0');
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
    'has chunks of a hypertable moved from tier to tier as they grow older, and returns the job''s number';

CREATE FUNCTION orochi.remove_tiering_policy(hypertable regclass, if_exists boolean DEFAULT false) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('tiering', hypertable, if_exists);
COMMENT ON FUNCTION orochi.remove_tiering_policy(regclass, boolean) IS 'removes the tiering policy of a hypertable; chunks stay where they are';

-- Hypertables that are distributed

CREATE FUNCTION orochi_internal.run_on_others(table_name regclass, statement text) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'run_on_others_wrapper';

CREATE FUNCTION orochi_internal.partition_shards(hypertable regclass, migrate_data boolean) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'partition_shards_wrapper';

CREATE FUNCTION orochi_internal.drop_own_chunks(hypertable regclass, older_than bigint, newer_than bigint, created_before bigint, created_after bigint) RETURNS SETOF text
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'drop_own_chunks_wrapper';

-- The partitions of a hypertable, or those of its shards.
CREATE FUNCTION orochi_internal.chunks_of(hypertable oid) RETURNS SETOF oid
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT i.inhrelid FROM pg_catalog.pg_partitioned_table p JOIN pg_catalog.pg_inherits i ON i.inhparent = p.partrelid
        WHERE p.partrelid = hypertable AND p.partstrat = 'r'
    UNION ALL
    SELECT i.inhrelid FROM pg_catalog.pg_partitioned_table p JOIN pg_catalog.pg_inherits s ON s.inhparent = p.partrelid JOIN pg_catalog.pg_inherits i ON i.inhparent = s.inhrelid
        WHERE p.partrelid = hypertable AND p.partstrat = 'h';
END;

CREATE OR REPLACE VIEW orochi.hypertables AS
    SELECT c.oid::regclass AS hypertable, a.attname AS time_column, a.atttypid::regtype AS time_type,
        CASE WHEN l.value ~ 'months' THEN l.value::interval::text
            WHEN a.atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype)
                THEN justify_hours(make_interval(secs => l.value::numeric::float8 / 1000000))::text
            WHEN a.atttypid = 'uuid'::regtype THEN justify_hours(make_interval(secs => l.value::numeric::float8 / 1000))::text
            WHEN a.atttypid = 'date'::regtype THEN make_interval(days => l.value::int)::text
            ELSE l.value END AS chunk_time_interval,
        l.method AS chunk_access_method, l.now AS integer_now_func,
        (SELECT count(*) FROM orochi_internal.chunks_of(c.oid)) AS chunks
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid
    JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'r' THEN p.partattrs[0] ELSE (SELECT min(s.objsubid) FROM pg_catalog.pg_seclabel s
        WHERE s.objoid = c.oid AND s.classoid = 'pg_catalog.pg_class'::regclass AND s.objsubid > 0 AND s.provider = 'orochi_hypertable') END
    JOIN LATERAL (SELECT substring(s.label FROM 'chunk_time_interval=([^,]*)') AS value, substring(s.label FROM 'chunk_access_method=([^,]*)') AS method, substring(s.label FROM 'integer_now_func=([^,]*)') AS now
        FROM pg_catalog.pg_seclabel s
        WHERE s.objoid = c.oid AND s.classoid = 'pg_catalog.pg_class'::regclass AND s.objsubid = 0 AND s.provider = 'orochi_hypertable') l ON true;

CREATE OR REPLACE VIEW orochi.chunks AS
    SELECT h.hypertable, c.oid::regclass AS chunk, trim(both '''' from b.range[1]) AS range_start, trim(both '''' from b.range[2]) AS range_end,
        m.amname AS access_method, timestamptz '2000-01-01 00:00+00' + substr(l.label, 12)::bigint * interval '1 microsecond' AS created_at
    FROM orochi.hypertables h
    CROSS JOIN LATERAL orochi_internal.chunks_of(h.hypertable) i
    JOIN pg_catalog.pg_class c ON c.oid = i
    LEFT JOIN pg_catalog.pg_am m ON m.oid = c.relam
    LEFT JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0
        AND l.provider = 'orochi_hypertable' AND l.label LIKE 'created_at=%'
    CROSS JOIN LATERAL (SELECT regexp_match(pg_get_expr(c.relpartbound, c.oid), 'FROM \((.*)\) TO \((.*)\)') AS range) b;
