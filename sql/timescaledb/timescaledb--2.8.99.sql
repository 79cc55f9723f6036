-- TimescaleDB's API on top of Orochi's. The alias stores nothing, and its functions run with the caller's privileges.
--
-- An argument that a function shares with its namesake in schema orochi has the same type in both. With both schemas on the search path,
-- PostgreSQL then picks the first one instead of reporting an ambiguous call.
--
-- Functions with side effects return a record, not a set of one: next to a set, the other calls of a select list would run twice.

\echo Use "CREATE EXTENSION timescaledb" to load this file. \quit

-- Others may be able to create objects in the target schema, so this script never looks up a function there.
SET LOCAL search_path = pg_catalog, pg_temp;

DO $$
BEGIN
    IF to_regprocedure('orochi_internal.age_option(text, jsonb)') IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'extension "timescaledb" requires version 0.4.0 or later of extension "orochi"',
            HINT = 'Run ALTER EXTENSION orochi UPDATE.';
    ELSIF '@extschema@' = 'orochi' THEN
        RAISE invalid_schema_name USING MESSAGE = 'cannot install extension "timescaledb" in schema "orochi"', HINT = 'Add SCHEMA public.';
    END IF;
END $$;

CREATE SCHEMA _timescaledb_internal;
CREATE SCHEMA _timescaledb_catalog;
CREATE SCHEMA timescaledb_information;
CREATE SCHEMA timescaledb_experimental;
GRANT USAGE ON SCHEMA _timescaledb_internal, _timescaledb_catalog, timescaledb_information, timescaledb_experimental TO PUBLIC;

-- Functions that already have TimescaleDB's signatures are copied rather than wrapped, so that queries get the same plans.

CREATE PROCEDURE _timescaledb_internal.copy_functions(names name[])
    LANGUAGE plpgsql SET DateStyle = ISO SET quote_all_identifiers = off AS $$
DECLARE
    original oid;
BEGIN
    FOR original IN SELECT oid FROM pg_proc WHERE pronamespace = 'orochi'::regnamespace AND proname = ANY (names) LOOP
        EXECUTE regexp_replace(pg_get_functiondef(original), '^CREATE OR REPLACE ([A-Z]+) orochi', E'CREATE \\1 @extschema@');
    END LOOP;
END $$;
CALL _timescaledb_internal.copy_functions('{time_bucket, time_bucket_gapfill, locf, interpolate, show_chunks, set_chunk_time_interval, set_integer_now_func,
    compress_chunk, decompress_chunk, remove_retention_policy, refresh_continuous_aggregate, add_continuous_aggregate_policy, remove_continuous_aggregate_policy,
    delete_job, run_job}');
DROP PROCEDURE _timescaledb_internal.copy_functions;

DO $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY '{first, last}'::text[] LOOP
        EXECUTE format('CREATE AGGREGATE %s.%s(value anyelement, "time" "any") (SFUNC = orochi_internal.%2$s_add, STYPE = internal,
            FINALFUNC = orochi_internal.first_last_result, FINALFUNC_EXTRA, COMBINEFUNC = orochi_internal.%2$s_merge,
            SERIALFUNC = orochi_internal.first_last_send, DESERIALFUNC = orochi_internal.first_last_receive, PARALLEL = SAFE)', '@extschema@', name);
    END LOOP;
END $$;
CREATE AGGREGATE @extschema@.histogram(value float8, min float8, max float8, nbuckets int) (
    SFUNC = orochi_internal.histogram_add, STYPE = int[], COMBINEFUNC = orochi_internal.histogram_merge, PARALLEL = SAFE);

-- time_bucket_ng counts from Saturday, 1 January 2000, in the session's time zone unless it is given one.

CREATE FUNCTION timescaledb_experimental.time_bucket_ng(bucket_width interval, ts date, origin date DEFAULT '2000-01-01') RETURNS date
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.time_bucket(bucket_width, ts, origin);
CREATE FUNCTION timescaledb_experimental.time_bucket_ng(bucket_width interval, ts timestamp, origin timestamp DEFAULT '2000-01-01') RETURNS timestamp
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.time_bucket(bucket_width, ts, origin);
CREATE FUNCTION timescaledb_experimental.time_bucket_ng(bucket_width interval, ts timestamptz, origin timestamptz, timezone text) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.time_bucket(bucket_width, ts, timezone, COALESCE(origin, timestamp '2000-01-01' AT TIME ZONE timezone));
CREATE FUNCTION timescaledb_experimental.time_bucket_ng(bucket_width interval, ts timestamptz, timezone text) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN timescaledb_experimental.time_bucket_ng(bucket_width, ts, NULL, timezone);
CREATE FUNCTION timescaledb_experimental.time_bucket_ng(bucket_width interval, ts timestamptz, origin timestamptz DEFAULT NULL) RETURNS timestamptz
    LANGUAGE sql STABLE PARALLEL SAFE RETURN timescaledb_experimental.time_bucket_ng(bucket_width, ts, origin, current_setting('TimeZone'));

-- Version 7 UUIDs: 48 bits of Unix milliseconds, the version, 12 bits of the millisecond's fraction, and the second half of `rest`.

CREATE FUNCTION _timescaledb_internal.make_uuid(ts timestamptz, rest uuid) RETURNS uuid
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    milliseconds numeric := extract(epoch FROM ts) * 1000;
BEGIN
    IF milliseconds < 0 OR milliseconds >= 1::bigint << 48 THEN
        RAISE datetime_field_overflow USING MESSAGE = format('timestamp "%s" is out of range for a version 7 UUID', ts);
    END IF;
    RETURN lpad(to_hex(floor(milliseconds)::bigint), 12, '0') || '7' || lpad(to_hex(floor(milliseconds % 1 * 4096)::int), 3, '0') || right(rest::text, 18);
END $$;
CREATE FUNCTION @extschema@.to_uuidv7_boundary(ts timestamptz) RETURNS uuid
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN _timescaledb_internal.make_uuid(ts, '00000000-0000-0000-8000-000000000000');
CREATE FUNCTION @extschema@.to_uuidv7(ts timestamptz) RETURNS uuid
    LANGUAGE sql PARALLEL SAFE RETURN _timescaledb_internal.make_uuid(ts, gen_random_uuid());
CREATE FUNCTION @extschema@.generate_uuidv7() RETURNS uuid
    LANGUAGE sql PARALLEL SAFE RETURN _timescaledb_internal.make_uuid(clock_timestamp(), gen_random_uuid());
CREATE FUNCTION @extschema@.uuid_version(uuid uuid) RETURNS int
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN get_byte(uuid_send(uuid), 6) >> 4;
CREATE FUNCTION @extschema@.uuid_timestamp(uuid uuid) RETURNS timestamptz
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'timescale_uuid_timestamp_wrapper';

-- Catalog helpers. The ID of a hypertable is its OID.

CREATE VIEW _timescaledb_internal.relations AS
    SELECT c.oid, c.oid::int AS id, n.nspname AS schema_name, c.relname AS name, pg_get_userbyid(c.relowner) AS owner, t.spcname AS tablespace
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_tablespace t ON t.oid = c.reltablespace;

CREATE VIEW _timescaledb_internal.sort_columns AS
    SELECT l.objoid AS relation, a.attname, substring(l.label FROM 'segment_by=([0-9]+)')::smallint AS segment_position,
        substring(l.label FROM 'order_by=([0-9]+)')::smallint AS order_position, substring(l.label FROM 'order_by=[0-9]+([^,]*)') AS direction
    FROM pg_seclabel l JOIN pg_attribute a ON a.attrelid = l.objoid AND a.attnum = l.objsubid
    WHERE l.classoid = 'pg_class'::regclass AND l.provider = 'orochi' AND l.label ~ '(segment|order)_by=';

CREATE VIEW _timescaledb_internal.sort_options AS
    SELECT relation, string_agg(quote_ident(attname), ',' ORDER BY segment_position) FILTER (WHERE segment_position > 0) AS segmentby,
        string_agg(quote_ident(attname) || direction, ',' ORDER BY order_position) AS orderby
    FROM _timescaledb_internal.sort_columns GROUP BY relation;

-- The columnstore counts as enabled if a hypertable has a sort order, or creates columnar chunks.
CREATE VIEW _timescaledb_internal.hypertables AS
    SELECT r.*, h.*, s.segmentby, s.orderby, h.time_type = ANY ('{timestamptz, timestamp, date, uuid}'::regtype[]) AS is_temporal,
        s.relation IS NOT NULL OR h.chunk_access_method IS NOT DISTINCT FROM 'columnar' AS compression_enabled
    FROM orochi.hypertables h JOIN _timescaledb_internal.relations r ON r.oid = h.hypertable LEFT JOIN _timescaledb_internal.sort_options s ON s.relation = r.oid;

CREATE FUNCTION _timescaledb_internal.owned_hypertable(relation regclass) RETURNS orochi.hypertables
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    target orochi.hypertables;
BEGIN
    PERFORM orochi_internal.require_owner(relation);
    SELECT * INTO target FROM orochi.hypertables WHERE hypertable = orochi_internal.aggregate_storage(relation);
    IF NOT FOUND THEN
        RAISE wrong_object_type USING MESSAGE = format('"%s" is not a hypertable', relation), HINT = 'Call create_hypertable() first.';
    END IF;
    RETURN target;
END $$;

CREATE FUNCTION _timescaledb_internal.column_of(relation regclass, column_name text, OUT type regtype, OUT collation_name regcollation)
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT atttypid, attcollation INTO type, collation_name FROM pg_attribute WHERE attrelid = relation AND attname = column_name AND attnum > 0;
    IF NOT FOUND THEN
        RAISE undefined_column USING MESSAGE = format('column "%s" of relation "%s" does not exist', column_name, relation);
    END IF;
END $$;

CREATE FUNCTION _timescaledb_internal.refuse(argument text, is_given boolean, hint text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF is_given THEN
        RAISE feature_not_supported USING MESSAGE = format('%s is not supported', argument), HINT = hint;
    END IF;
END $$;

-- Hypertables

CREATE FUNCTION _timescaledb_internal.cuid_second(cuid text) RETURNS bigint
    LANGUAGE sql IMMUTABLE STRICT
    RETURN (SELECT div(sum((strpos('0123456789abcdefghijklmnopqrstuvwxyz', substr(cuid, 9 - place, 1)) - 1) * 36::numeric ^ place), 1000) FROM generate_series(0, 7) place);

-- Calls a time partitioning function, which may rely on unqualified helpers in its own schema.
CREATE FUNCTION _timescaledb_internal.decode(decoder regproc, value text, OUT result bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    query text := format('SELECT %s(%L)', decoder, value);
BEGIN
    PERFORM set_config('search_path', format('%s, pg_temp', pronamespace::regnamespace), true) FROM pg_proc WHERE oid = decoder;
    EXECUTE query INTO result;
END $$;

-- A table with a primary key cannot be partitioned by an expression. CUIDs sort by time, so ranges of the column itself give the same chunks.
CREATE FUNCTION _timescaledb_internal.require_cuid(relation regclass, column_name text, decoder regproc) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    time_column record := _timescaledb_internal.column_of(relation, column_name);
    is_valid boolean := time_column.type = ANY ('{text, varchar}'::regtype[]);
BEGIN
    BEGIN
        is_valid := is_valid AND bool_and(_timescaledb_internal.decode(decoder, cuid) IS NOT DISTINCT FROM _timescaledb_internal.cuid_second(cuid))
            FROM unnest('{cjld2cjxh0000aaaa11112222, cm0z9y8x70001aaaabbbbcccc, cqzzzzzzz0002zzzz00001111}'::text[]) cuid;
    EXCEPTION WHEN data_exception OR undefined_function THEN
        is_valid := false;
    END;
    PERFORM _timescaledb_internal.refuse(format('time partitioning function %s', decoder), NOT is_valid,
        'The function must return the Unix time of a CUID in seconds. For other values, partition by a column that holds the time.');
    EXECUTE format('SELECT array_agg(pair ORDER BY pair COLLATE %s) = array_agg(pair ORDER BY pair COLLATE "C")
            FROM unnest($1) a, unnest($1) b, concat(a, b) pair', time_column.collation_name)
        INTO is_valid USING string_to_array('0123456789abcdefghijklmnopqrstuvwxyz', NULL);
    PERFORM _timescaledb_internal.refuse(format('partitioning CUIDs in collation %s', time_column.collation_name), NOT is_valid,
        'This collation does not sort CUIDs by time. Declare the column with COLLATE "C".');
END $$;

CREATE FUNCTION _timescaledb_internal.create_cuid_hypertable(regclass, text, bigint, boolean, boolean, boolean) RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_cuid_hypertable_wrapper';

CREATE FUNCTION _timescaledb_internal.skip_dimension(relation regclass, column_name text, partitions int, has_interval boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM _timescaledb_internal.owned_hypertable(relation), _timescaledb_internal.column_of(relation, column_name);
    IF column_name IS NULL OR (partitions IS NULL) <> has_interval OR partitions NOT BETWEEN 1 AND 32767 THEN
        RAISE invalid_parameter_value USING MESSAGE = format('invalid dimension for hypertable "%s"', relation),
            HINT = 'Specify a column, and either an interval or between 1 and 32767 partitions.';
    END IF;
    RAISE NOTICE 'hypertable "%" is partitioned by time only, skipping dimension "%"', relation, column_name
        USING HINT = 'Use timescaledb.segmentby to cluster rows by a column, or orochi.create_distributed_table() to shard by it.';
END $$;

CREATE FUNCTION _timescaledb_internal.create_hypertable(relation regclass, time_column text, partitioning_column text = NULL, number_partitions int = NULL,
    chunk_schema name = NULL, chunk_prefix name = NULL, chunk_interval text = NULL, default_indexes boolean = true, if_not_exists boolean = false,
    partitioning_func regproc = NULL, migrate_data boolean = false, chunk_target_size text = NULL, chunk_sizing_func regproc = NULL, time_function regproc = NULL,
    replication_factor int = NULL, OUT hypertable_id int, OUT schema_name name, OUT table_name name, OUT created boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.require_owner(relation),
        _timescaledb_internal.refuse('replication_factor', replication_factor IS NOT NULL, 'Use orochi.create_distributed_table().'),
        _timescaledb_internal.refuse('adaptive chunking', chunk_target_size NOT IN ('off', 'disable') OR chunk_sizing_func IS NOT NULL, 'Use chunk_time_interval.');
    IF time_function IS NOT NULL AND time_column IS NOT NULL THEN
        PERFORM _timescaledb_internal.require_cuid(relation, time_column, time_function);
        created := _timescaledb_internal.create_cuid_hypertable(relation, time_column, chunk_interval::bigint, default_indexes, if_not_exists, migrate_data);
    ELSIF jsonb_typeof(orochi_internal.literal_age(chunk_interval)) = 'number' THEN
        created := orochi.create_hypertable(relation, time_column, chunk_interval::bigint, default_indexes, if_not_exists, migrate_data);
    ELSE
        created := orochi.create_hypertable(relation, time_column, COALESCE(chunk_interval, '7 days'), default_indexes, if_not_exists, migrate_data);
    END IF;
    IF created AND num_nonnulls(partitioning_column, number_partitions, partitioning_func) > 0 THEN
        PERFORM _timescaledb_internal.skip_dimension(relation, partitioning_column, number_partitions, false);
    END IF;
    IF created AND num_nonnulls(chunk_schema, chunk_prefix) > 0 THEN
        RAISE NOTICE 'chunks have the schema and name of hypertable "%", skipping the associated schema and prefix', relation;
    END IF;
    SELECT r.id, r.schema_name, r.name INTO hypertable_id, schema_name, table_name FROM _timescaledb_internal.relations r WHERE r.oid = relation;
END $$;

CREATE FUNCTION @extschema@.create_hypertable(relation regclass, time_column_name text, partitioning_column text = NULL, number_partitions int = NULL,
    associated_schema_name name = NULL, associated_table_prefix name = NULL, chunk_time_interval "any" = NULL, create_default_indexes boolean = true,
    if_not_exists boolean = false, partitioning_func regproc = NULL, migrate_data boolean = false, chunk_target_size text = NULL, chunk_sizing_func regproc = NULL,
    time_partitioning_func regproc = NULL, replication_factor int = NULL,
    OUT hypertable_id int, OUT schema_name name, OUT table_name name, OUT created boolean)
    LANGUAGE c AS 'MODULE_PATHNAME', 'timescale_create_hypertable_wrapper';

CREATE TYPE _timescaledb_internal.dimension_info AS (column_name name, partition_interval text, number_partitions int, partition_func regproc);
CREATE FUNCTION @extschema@.by_range(column_name name, partition_interval interval = NULL, partition_func regproc = NULL) RETURNS _timescaledb_internal.dimension_info
    LANGUAGE sql STABLE RETURN (column_name, partition_interval, NULL, partition_func)::_timescaledb_internal.dimension_info;
CREATE FUNCTION @extschema@.by_range(column_name name, partition_interval bigint, partition_func regproc = NULL) RETURNS _timescaledb_internal.dimension_info
    LANGUAGE sql STABLE RETURN (column_name, partition_interval, NULL, partition_func)::_timescaledb_internal.dimension_info;
CREATE FUNCTION @extschema@.by_hash(column_name name, number_partitions int, partition_func regproc = NULL) RETURNS _timescaledb_internal.dimension_info
    LANGUAGE sql STABLE RETURN (column_name, NULL, number_partitions, partition_func)::_timescaledb_internal.dimension_info;

CREATE FUNCTION @extschema@.create_hypertable(relation regclass, dimension _timescaledb_internal.dimension_info, create_default_indexes boolean = true,
    if_not_exists boolean = false, migrate_data boolean = false, OUT hypertable_id int, OUT created boolean)
BEGIN ATOMIC
    SELECT _timescaledb_internal.refuse('by_hash as the first dimension', (dimension).number_partitions IS NOT NULL, 'Use by_range.');
    SELECT h.hypertable_id, h.created FROM _timescaledb_internal.create_hypertable(relation, (dimension).column_name, chunk_interval => (dimension).partition_interval,
        default_indexes => create_default_indexes, if_not_exists => if_not_exists, migrate_data => migrate_data, time_function => (dimension).partition_func) h;
END;

CREATE FUNCTION @extschema@.add_dimension(hypertable regclass, dimension _timescaledb_internal.dimension_info, if_not_exists boolean = false,
    OUT dimension_id int, OUT created boolean)
BEGIN ATOMIC
    SELECT _timescaledb_internal.skip_dimension(hypertable, (dimension).column_name, (dimension).number_partitions, (dimension).partition_interval IS NOT NULL);
    SELECT NULL::int, false;
END;
CREATE FUNCTION @extschema@.add_dimension(hypertable regclass, column_name name, number_partitions int = NULL, chunk_time_interval anyelement = NULL::bigint,
    partitioning_func regproc = NULL, if_not_exists boolean = false,
    OUT dimension_id int, OUT schema_name name, OUT table_name name, OUT column_name name, OUT created boolean)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT _timescaledb_internal.skip_dimension(hypertable, column_name, number_partitions, chunk_time_interval IS NOT NULL);
    SELECT NULL::int, r.schema_name, r.name, column_name, false FROM _timescaledb_internal.relations r WHERE r.oid = hypertable;
$$;

CREATE FUNCTION @extschema@.set_chunk_time_interval(hypertable regclass, chunk_time_interval anyelement, dimension_name name) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT _timescaledb_internal.refuse('a second dimension', dimension_name <> time_column, 'Name the time column.') FROM _timescaledb_internal.owned_hypertable(hypertable);
    SELECT orochi.set_chunk_time_interval(hypertable, chunk_time_interval);
$$;
CREATE FUNCTION @extschema@.set_integer_now_func(hypertable regclass, integer_now_func regproc, replace_if_exists boolean = false) RETURNS void
    RETURN orochi.set_integer_now_func(hypertable, integer_now_func::text, replace_if_exists);
CREATE FUNCTION @extschema@.drop_chunks(relation regclass, older_than "any" = NULL, newer_than "any" = NULL, verbose boolean = false,
    created_before "any" = NULL, created_after "any" = NULL) RETURNS SETOF text
    LANGUAGE c AS 'MODULE_PATHNAME', 'timescale_drop_chunks_wrapper';

-- Table options, from the utility hook

CREATE FUNCTION _timescaledb_internal.parse_options(names text[], settings text[]) RETURNS jsonb
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    synonyms CONSTANT jsonb := '{"compress": "columnstore", "enable_columnstore": "columnstore", "compress_segmentby": "segmentby", "segment_by": "segmentby",
        "compress_orderby": "orderby", "order_by": "orderby", "chunk_time_interval": "chunk_interval", "partitioning_column": "partition_column",
        "compress_chunk_interval": "compress_chunk_time_interval"}';
    options jsonb := '{}';
    name text;
BEGIN
    FOR number IN 1..cardinality(names) LOOP
        name := COALESCE(synonyms ->> names[number], names[number]);
        IF options ? name THEN
            RAISE invalid_parameter_value USING MESSAGE = format('parameter "timescaledb.%s" specified more than once', name);
        END IF;
        options := options || jsonb_build_object(name, settings[number]);
    END LOOP;
    RETURN options;
END $$;

-- A null resets an option.
CREATE FUNCTION _timescaledb_internal.set_options(relation regclass, options jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    target orochi.hypertables := _timescaledb_internal.owned_hypertable(relation);
    unrecognized text := min(name) FROM jsonb_object_keys(options - '{columnstore, segmentby, orderby, chunk_interval, compress_chunk_time_interval}'::text[]) name;
    sorting jsonb := COALESCE((SELECT to_jsonb(s) FROM _timescaledb_internal.sort_options s WHERE s.relation = target.hypertable), '{}') || options;
BEGIN
    IF unrecognized IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unrecognized parameter "timescaledb.%s"', unrecognized),
            HINT = 'Valid parameters are enable_columnstore, segmentby, orderby, chunk_interval and, in CREATE TABLE, hypertable, partition_column and create_default_indexes.';
    END IF;
    IF (options ->> 'compress_chunk_time_interval')::interval > '0' THEN
        RAISE NOTICE 'chunks of hypertable "%" are never merged, skipping compress_chunk_time_interval', relation;
    END IF;
    IF jsonb_typeof(orochi_internal.literal_age(options ->> 'chunk_interval')) = 'number' THEN
        PERFORM orochi.set_chunk_time_interval(relation, (options ->> 'chunk_interval')::bigint);
    ELSIF options ? 'chunk_interval' THEN
        PERFORM orochi.set_chunk_time_interval(relation, COALESCE(options ->> 'chunk_interval', '7 days'));
    END IF;
    IF options ? 'columnstore' AND (options ->> 'columnstore')::boolean IS NOT TRUE THEN
        IF jsonb_strip_nulls(options) ?| '{segmentby, orderby}' THEN
            RAISE invalid_parameter_value USING MESSAGE = 'segmentby and orderby require the columnstore to be enabled';
        ELSIF orochi_internal.policy_job('compression', relation) IS NOT NULL
            OR EXISTS (SELECT FROM orochi.chunks WHERE hypertable = relation AND access_method = 'columnar')
        THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = format('cannot disable the columnstore of hypertable "%s" while it is in use', relation),
                HINT = 'Remove the columnstore policy, and convert all chunks with convert_to_rowstore().';
        END IF;
        PERFORM orochi.columnar_set_options(relation, segment_by => '', order_by => '');
        PERFORM orochi.set_chunk_access_method(relation, 'heap') WHERE target.chunk_access_method = 'columnar';
    ELSIF options ?| '{columnstore, segmentby, orderby}' THEN
        PERFORM orochi.columnar_set_options(target.hypertable, segment_by => COALESCE(sorting ->> 'segmentby', ''),
            order_by => COALESCE(nullif(sorting ->> 'orderby', ''), format('%I DESC', target.time_column)));
    END IF;
END $$;

CREATE FUNCTION _timescaledb_internal.create_with_options(relation regclass, options jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    time_column text := COALESCE(options ->> 'partition_column',
        (SELECT attname FROM pg_attribute WHERE attrelid = relation AND atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype) ORDER BY attnum LIMIT 1));
BEGIN
    IF (options ->> 'hypertable')::boolean IS NOT TRUE THEN
        IF options - 'hypertable' <> '{}' THEN
            RAISE invalid_parameter_value USING MESSAGE = format('timescaledb options of table "%s" require timescaledb.hypertable', relation);
        END IF;
        RETURN;
    ELSIF time_column IS NULL THEN
        RAISE undefined_column USING MESSAGE = format('table "%s" has no timestamp column to partition by', relation), HINT = 'Specify timescaledb.partition_column.';
    END IF;
    PERFORM _timescaledb_internal.create_hypertable(relation, time_column, chunk_interval => options ->> 'chunk_interval', chunk_schema => options ->> 'associated_schema',
        chunk_prefix => options ->> 'associated_table_prefix', default_indexes => (options ->> 'create_default_indexes')::boolean);
    PERFORM _timescaledb_internal.set_options(relation, '{"columnstore": true}'
        || options - '{hypertable, partition_column, chunk_interval, associated_schema, associated_table_prefix, create_default_indexes}'::text[]);
END $$;

-- The columnstore and policies

CREATE PROCEDURE @extschema@.convert_to_columnstore(chunk regclass, if_not_columnstore boolean = true, recompress boolean = false)
    BEGIN ATOMIC SELECT orochi.compress_chunk(chunk, if_not_columnstore, recompress); END;
CREATE PROCEDURE @extschema@.convert_to_rowstore(chunk regclass, if_columnstore boolean = true)
    BEGIN ATOMIC SELECT orochi.decompress_chunk(chunk, if_columnstore); END;
CREATE PROCEDURE @extschema@.recompress_chunk(chunk regclass, if_not_compressed boolean = true)
    BEGIN ATOMIC SELECT orochi.compress_chunk(chunk); END;

-- Unlike orochi.add_compression_policy, it leaves new chunks on the heap. Returns -1 if the policy exists.
CREATE FUNCTION _timescaledb_internal.add_policy(action text, relation regclass, age text, created_before interval, if_not_exists boolean, schedule_interval interval,
    initial_start timestamptz, timezone text) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    policy text := CASE action WHEN 'drop' THEN 'retention' ELSE 'compression' END;
    target orochi.hypertables := _timescaledb_internal.owned_hypertable(relation);
BEGIN
    IF num_nonnulls(age, created_before) <> 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = format('a %s policy requires exactly one of %s_after and %2$s_created_before', policy, action);
    ELSIF if_not_exists AND orochi_internal.policy_job(policy, target.hypertable) IS NOT NULL THEN
        RAISE NOTICE 'hypertable "%" already has a % policy, skipping', relation, policy;
        RETURN -1;
    ELSIF action = 'compress' THEN
        PERFORM _timescaledb_internal.set_options(relation, '{"columnstore": true}');
    END IF;
    RETURN orochi_internal.add_policy(policy, relation, action || CASE WHEN age IS NULL THEN '_created_before' ELSE '_after' END,
        COALESCE(orochi_internal.literal_age(age), to_jsonb(created_before)), if_not_exists,
        COALESCE(schedule_interval, CASE action WHEN 'drop' THEN interval '1 day' ELSE '12 hours' END), initial_start, timezone);
END $$;

DO $$
DECLARE
    schedule CONSTANT text := 'if_not_exists boolean = false, schedule_interval interval = NULL, initial_start timestamptz = NULL, timezone text = NULL';
    age text;
BEGIN
    FOREACH age IN ARRAY ARRAY['interval = NULL', 'bigint', 'text'] LOOP
        EXECUTE format($ddl$
            CREATE FUNCTION %1$s.add_retention_policy(relation regclass, drop_after %2$s, %3$s, drop_created_before interval = NULL) RETURNS int
                RETURN _timescaledb_internal.add_policy('drop', %4$s);
            CREATE FUNCTION %1$s.add_compression_policy(hypertable regclass, compress_after %2$s, %3$s, compress_created_before interval = NULL) RETURNS int
                RETURN _timescaledb_internal.add_policy('compress', %4$s);
            CREATE PROCEDURE %1$s.add_columnstore_policy(hypertable regclass, after %2$s, %3$s, created_before interval = NULL)
                BEGIN ATOMIC SELECT _timescaledb_internal.add_policy('compress', %4$s); END;
            $ddl$, '@extschema@', age, schedule, '$1, $2::text, $7, if_not_exists, schedule_interval, initial_start, timezone');
    END LOOP;
END $$;

CREATE FUNCTION @extschema@.remove_compression_policy(hypertable regclass, if_exists boolean = false) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job int := orochi_internal.policy_job('compression', orochi_internal.aggregate_storage(hypertable));
BEGIN
    PERFORM orochi.remove_compression_policy(hypertable, if_exists);
    RETURN job IS NOT NULL;
END $$;
CREATE PROCEDURE @extschema@.remove_columnstore_policy(hypertable regclass, if_exists boolean = false)
    BEGIN ATOMIC SELECT orochi.remove_compression_policy(hypertable, if_exists); END;

-- Sizes

CREATE FUNCTION @extschema@.approximate_row_count(relation regclass) RETURNS bigint
    RETURN orochi.approximate_row_count(orochi_internal.aggregate_storage(relation));
CREATE FUNCTION @extschema@.hypertable_size(hypertable regclass) RETURNS bigint
    RETURN orochi.hypertable_size(orochi_internal.aggregate_storage(hypertable));
CREATE FUNCTION @extschema@.hypertable_approximate_size(hypertable regclass) RETURNS bigint
    RETURN orochi.hypertable_size(orochi_internal.aggregate_storage(hypertable));
CREATE FUNCTION @extschema@.hypertable_index_size(index_name regclass) RETURNS bigint
    RETURN (SELECT sum(pg_relation_size(relid)) FROM pg_partition_tree(index_name));
CREATE FUNCTION @extschema@.hypertable_detailed_size(hypertable regclass)
    RETURNS TABLE (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint, node_name name)
    BEGIN ATOMIC SELECT *, NULL::name FROM orochi.hypertable_detailed_size(orochi_internal.aggregate_storage(hypertable)); END;
CREATE FUNCTION @extschema@.hypertable_approximate_detailed_size(relation regclass)
    RETURNS TABLE (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    BEGIN ATOMIC SELECT * FROM orochi.hypertable_detailed_size(orochi_internal.aggregate_storage(relation)); END;
CREATE FUNCTION @extschema@.chunks_detailed_size(hypertable regclass)
    RETURNS TABLE (chunk_schema name, chunk_name name, table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint, node_name name)
BEGIN ATOMIC
    SELECT r.schema_name, r.name, s.table_bytes, s.index_bytes, s.toast_bytes, s.total_bytes, NULL::name
    FROM orochi.chunks_detailed_size(orochi_internal.aggregate_storage(hypertable)) s JOIN _timescaledb_internal.relations r ON r.oid = s.chunk ORDER BY r.name;
END;

-- Table sizes include TOAST, and compression keeps a chunk's indexes.
CREATE FUNCTION _timescaledb_internal.compression_stats(relation regclass) RETURNS TABLE (chunk_schema name, chunk_name name, is_compressed boolean, sizes bigint[])
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT chunk_schema, chunk_name, access_method = 'columnar', CASE access_method WHEN 'columnar'
        THEN ARRAY[uncompressed_bytes, index_bytes, 0, uncompressed_bytes + index_bytes, stored_bytes, index_bytes, 0, stored_bytes + index_bytes] END
    FROM orochi.compression_stats(relation)
$$;

DO $$
DECLARE
    sizes record;
    term text;
BEGIN
    SELECT string_agg(format('%s_compression_%s_bytes bigint', moment, part), ', ' ORDER BY place) AS declared,
        string_agg(format('sizes[%s]', place), ', ' ORDER BY place) AS single, string_agg(format('sum(sizes[%s])', place), ', ' ORDER BY place) AS summed
    INTO sizes FROM (VALUES ('before', 0), ('after', 4)) m (moment, start), unnest('{table, index, toast, total}'::text[]) WITH ORDINALITY p (part, number),
        LATERAL (SELECT start + number AS place) l;
    FOREACH term IN ARRAY '{compression, columnstore}'::text[] LOOP
        EXECUTE format($ddl$
            CREATE FUNCTION %1$s.chunk_%2$s_stats(hypertable regclass) RETURNS TABLE (chunk_schema name, chunk_name name, compression_status text, %3$s, node_name name)
            BEGIN ATOMIC
                SELECT chunk_schema, chunk_name, CASE WHEN is_compressed THEN 'Compressed' ELSE 'Uncompressed' END, %4$s, NULL::name
                FROM _timescaledb_internal.compression_stats(hypertable);
            END;
            CREATE FUNCTION %1$s.hypertable_%2$s_stats(hypertable regclass) RETURNS TABLE (total_chunks bigint, number_compressed_chunks bigint, %3$s, node_name name)
            BEGIN ATOMIC
                SELECT count(*), count(sizes), %5$s, NULL::name FROM _timescaledb_internal.compression_stats(hypertable)
                HAVING count(sizes) > 0 OR (SELECT compression_enabled FROM _timescaledb_internal.hypertables WHERE oid = orochi_internal.aggregate_storage($1));
            END;
            $ddl$, '@extschema@', term, sizes.declared, sizes.single, sizes.summed);
    END LOOP;
END $$;

-- Information views

CREATE VIEW timescaledb_information.hypertables AS
    SELECT schema_name AS hypertable_schema, name AS hypertable_name, owner, 1::smallint AS num_dimensions, chunks AS num_chunks, compression_enabled,
        CASE WHEN tablespace IS NOT NULL THEN ARRAY[tablespace] END AS tablespaces, time_column AS primary_dimension, time_type AS primary_dimension_type
    FROM _timescaledb_internal.hypertables WHERE oid NOT IN (SELECT storage FROM orochi_internal.list_continuous_aggregates());

CREATE VIEW timescaledb_information.dimensions AS
    SELECT schema_name AS hypertable_schema, name AS hypertable_name, 1::bigint AS dimension_number, time_column AS column_name, time_type AS column_type,
        'Time' AS dimension_type, CASE WHEN is_temporal THEN chunk_time_interval::interval END AS time_interval,
        CASE WHEN NOT is_temporal THEN chunk_time_interval::bigint END AS integer_interval, (parse_ident(integer_now_func))[2]::name AS integer_now_func,
        NULL::smallint AS num_partitions
    FROM _timescaledb_internal.hypertables;

CREATE FUNCTION _timescaledb_internal.time_bound(bound text, type regtype) RETURNS timestamptz
    STABLE RETURN CASE WHEN bound LIKE '%VALUE' THEN NULL WHEN type = 'timestamptz'::regtype THEN bound::timestamptz
        WHEN type = ANY ('{timestamp, date}'::regtype[]) THEN bound::timestamp AT TIME ZONE 'UTC'
        WHEN type = 'uuid'::regtype THEN to_timestamp(('x' || replace(bound, '-', ''))::bit(48)::bigint / 1000.0) END;
CREATE FUNCTION _timescaledb_internal.integer_bound(bound text, type regtype) RETURNS bigint
    STABLE RETURN CASE WHEN bound LIKE '%VALUE' THEN NULL WHEN type = ANY ('{int2, int4, int8}'::regtype[]) THEN bound::bigint
        WHEN type = ANY ('{text, varchar}'::regtype[]) THEN _timescaledb_internal.cuid_second(bound) END;

CREATE VIEW timescaledb_information.chunks AS
    SELECT t.schema_name AS hypertable_schema, t.name AS hypertable_name, r.schema_name AS chunk_schema, r.name AS chunk_name,
        time_column AS primary_dimension, time_type AS primary_dimension_type,
        _timescaledb_internal.time_bound(range_start, time_type) AS range_start, _timescaledb_internal.time_bound(range_end, time_type) AS range_end,
        _timescaledb_internal.integer_bound(range_start, time_type) AS range_start_integer, _timescaledb_internal.integer_bound(range_end, time_type) AS range_end_integer,
        access_method IS NOT DISTINCT FROM 'columnar' AS is_compressed, r.tablespace AS chunk_tablespace, created_at AS chunk_creation_time
    FROM orochi.chunks JOIN orochi.hypertables USING (hypertable)
    JOIN _timescaledb_internal.relations t ON t.oid = hypertable JOIN _timescaledb_internal.relations r ON r.oid = chunk;

CREATE VIEW timescaledb_information.compression_settings AS
    SELECT h.schema_name AS hypertable_schema, h.name AS hypertable_name, attname, segment_position AS segmentby_column_index, order_position AS orderby_column_index,
        direction !~ 'DESC' AS orderby_asc, direction ~ '(DESC|FIRST)$' AS orderby_nullsfirst
    FROM _timescaledb_internal.hypertables h JOIN _timescaledb_internal.sort_columns ON relation = h.oid ORDER BY h.name, segment_position, order_position;
CREATE VIEW timescaledb_information.hypertable_compression_settings AS
    SELECT hypertable, segmentby, orderby, NULL::text AS compress_interval_length FROM _timescaledb_internal.hypertables;
CREATE VIEW timescaledb_information.chunk_compression_settings AS
    SELECT hypertable, chunk, segmentby, orderby FROM orochi.chunks LEFT JOIN _timescaledb_internal.sort_options ON relation = chunk WHERE access_method = 'columnar';
CREATE VIEW timescaledb_information.hypertable_columnstore_settings AS TABLE timescaledb_information.hypertable_compression_settings;
CREATE VIEW timescaledb_information.chunk_columnstore_settings AS TABLE timescaledb_information.chunk_compression_settings;

CREATE VIEW _timescaledb_catalog.hypertable AS
    SELECT id, schema_name, name AS table_name, schema_name AS associated_schema_name, name AS associated_table_prefix, 1::smallint AS num_dimensions,
        compression_enabled::int::smallint AS compression_state
    FROM _timescaledb_internal.hypertables;

CREATE VIEW _timescaledb_catalog.continuous_agg AS
    SELECT a.storage::int AS mat_hypertable_id, COALESCE(parent.storage, orochi_internal.aggregate_hypertable(a.view))::int AS raw_hypertable_id,
        parent.storage::int AS parent_mat_hypertable_id, v.schema_name AS user_view_schema, v.name AS user_view_name, a.materialized_only
    FROM orochi_internal.list_continuous_aggregates() a JOIN _timescaledb_internal.relations v ON v.oid = a.view
    LEFT JOIN orochi_internal.list_continuous_aggregates() parent ON EXISTS (SELECT FROM pg_rewrite r JOIN pg_depend d ON d.classid = r.tableoid AND d.objid = r.oid
        WHERE r.ev_class = a.definition AND d.refclassid = 'pg_class'::regclass AND d.refobjid = parent.view);

CREATE VIEW timescaledb_information.continuous_aggregates AS
    SELECT source.schema_name AS hypertable_schema, source.name AS hypertable_name, c.user_view_schema AS view_schema, c.user_view_name AS view_name,
        s.owner AS view_owner, c.materialized_only, s.compression_enabled, s.schema_name AS materialization_hypertable_schema, s.name AS materialization_hypertable_name,
        a.view_definition, true AS finalized
    FROM _timescaledb_catalog.continuous_agg c JOIN orochi.continuous_aggregates a ON a.storage = c.mat_hypertable_id::oid
    JOIN _timescaledb_internal.hypertables s ON s.oid = a.storage JOIN _timescaledb_internal.relations source ON source.oid = c.raw_hypertable_id::oid;

-- The default refresh of an aggregate is omitted: clients would take it for a policy that they have added.
CREATE VIEW timescaledb_information.jobs AS
    SELECT j.job_id, format('%s [%s]', CASE j.proc WHEN 'orochi.policy_compression' THEN 'Compression Policy' WHEN 'orochi.policy_retention' THEN 'Retention Policy'
            WHEN 'orochi.policy_refresh_continuous_aggregate' THEN 'Refresh Continuous Aggregate Policy' ELSE 'User-Defined Action' END, j.job_id)::name AS application_name,
        j.schedule_interval, j.max_runtime, j.max_retries, j.retry_period, (parse_ident(j.proc))[1]::name AS proc_schema, (parse_ident(j.proc))[2]::name AS proc_name,
        j.owner, j.scheduled, j.fixed_schedule,
        CASE WHEN stored.hypertable IS NULL THEN j.config ELSE j.config - 'hypertable' || jsonb_build_object(
            CASE j.proc WHEN 'orochi.policy_refresh_continuous_aggregate' THEN 'mat_hypertable_id' ELSE 'hypertable_id' END, stored.hypertable::oid::int) END AS config,
        j.next_start, j.initial_start, r.schema_name AS hypertable_schema, r.name AS hypertable_name, NULL::name AS check_schema, NULL::name AS check_name
    FROM orochi.jobs j LEFT JOIN orochi_internal.job stored ON stored.job_id = j.job_id AND j.node = orochi_internal.host_node()
    LEFT JOIN orochi_internal.list_continuous_aggregates() a ON a.storage = stored.hypertable
    LEFT JOIN _timescaledb_internal.relations r ON r.oid = COALESCE(a.view, stored.hypertable)
    WHERE a.view IS NULL OR NOT stored.config ? 'default';

CREATE VIEW timescaledb_information.job_stats AS
    SELECT j.hypertable_schema, j.hypertable_name, j.job_id, runs.last_run_started_at, runs.last_successful_finish,
        CASE latest.status WHEN 'succeeded' THEN 'Success' WHEN 'failed' THEN 'Failed' END AS last_run_status,
        CASE WHEN runs.is_running THEN 'Running' WHEN j.scheduled THEN 'Scheduled' ELSE 'Paused' END AS job_status,
        latest.finished_at - latest.started_at AS last_run_duration, j.next_start, runs.total_runs, runs.total_successes, runs.total_failures
    FROM timescaledb_information.jobs j
    CROSS JOIN LATERAL (SELECT max(started_at) AS last_run_started_at, max(finished_at) FILTER (WHERE status = 'succeeded') AS last_successful_finish,
            bool_or(finished_at IS NULL) AS is_running, count(*) AS total_runs, count(*) FILTER (WHERE status = 'succeeded') AS total_successes,
            count(*) FILTER (WHERE status = 'failed') AS total_failures
        FROM orochi.job_runs WHERE job_id = j.job_id) runs
    LEFT JOIN LATERAL (SELECT * FROM orochi.job_runs WHERE job_id = j.job_id AND finished_at IS NOT NULL ORDER BY started_at DESC LIMIT 1) latest ON true;

CREATE VIEW timescaledb_information.job_history AS
    SELECT run_id AS id, job_id, CASE WHEN finished_at IS NOT NULL THEN status = 'succeeded' END AS succeeded, proc_schema::text, proc_name::text, pid,
        started_at AS start_time, finished_at AS finish_time, config, sqlstate AS sqlerrcode, message AS err_message
    FROM orochi.job_runs JOIN timescaledb_information.jobs USING (job_id);
CREATE VIEW timescaledb_information.job_errors AS
    SELECT job_id, proc_schema, proc_name, pid, start_time, finish_time, sqlerrcode, err_message FROM timescaledb_information.job_history WHERE NOT succeeded;

GRANT SELECT ON ALL TABLES IN SCHEMA _timescaledb_internal, _timescaledb_catalog, timescaledb_information TO PUBLIC;

-- Jobs

DO $$
DECLARE
    type text;
BEGIN
    FOREACH type IN ARRAY '{text, regproc}'::text[] LOOP
        EXECUTE format($ddl$
            CREATE FUNCTION %s.add_job(proc %s, schedule_interval interval, config jsonb = NULL, initial_start timestamptz = NULL, scheduled boolean = true,
                check_config regproc = NULL, fixed_schedule boolean = true, timezone text = NULL) RETURNS int
            BEGIN ATOMIC
                SELECT _timescaledb_internal.refuse('check_config', check_config::oid <> 0, 'Check the config in the job.');
                SELECT orochi.add_job(proc::text, schedule_interval, config, initial_start, scheduled, timezone, fixed_schedule);
            END $ddl$, '@extschema@', type);
    END LOOP;
END $$;

CREATE FUNCTION @extschema@.alter_job(job_id int, schedule_interval interval = NULL, max_runtime interval = NULL, max_retries int = NULL, retry_period interval = NULL,
    scheduled boolean = NULL, config jsonb = NULL, next_start timestamptz = NULL, if_exists boolean = false, check_config regproc = NULL, fixed_schedule boolean = NULL,
    initial_start timestamptz = NULL, timezone text = NULL,
    OUT job_id int, OUT schedule_interval interval, OUT max_runtime interval, OUT max_retries int, OUT retry_period interval, OUT scheduled boolean, OUT config jsonb,
        OUT next_start timestamptz, OUT check_config text, OUT fixed_schedule boolean, OUT initial_start timestamptz, OUT timezone text)
BEGIN ATOMIC
    SELECT _timescaledb_internal.refuse('check_config', check_config::oid <> 0, 'Check the config in the job.'),
        _timescaledb_internal.refuse('changing initial_start', initial_start IS NOT NULL, 'Pass next_start, or add the job again.');
    SELECT orochi.alter_job(job_id, schedule_interval, max_runtime, max_retries, retry_period, scheduled,
        CASE WHEN is_policy THEN config - '{hypertable_id, mat_hypertable_id}'::text[] ELSE config END, next_start, timezone, fixed_schedule)
    FROM (SELECT bool_or(starts_with(j.proc, 'orochi.policy_')) AS is_policy FROM orochi.jobs j WHERE j.job_id = $1) job WHERE is_policy IS NOT NULL OR if_exists IS NOT TRUE;
    SELECT j.job_id, j.schedule_interval, j.max_runtime, j.max_retries, j.retry_period, j.scheduled, COALESCE(shown.config, j.config), j.next_start, NULL,
        j.fixed_schedule, j.initial_start, j.timezone
    FROM orochi.jobs j LEFT JOIN timescaledb_information.jobs shown USING (job_id) WHERE j.job_id = $1;
END;

-- Restore scripts call these. There is no mode to switch, because restored jobs wait for the end of the restore by themselves.
CREATE FUNCTION @extschema@.timescaledb_pre_restore() RETURNS boolean RETURN true;
CREATE FUNCTION @extschema@.timescaledb_post_restore() RETURNS boolean RETURN true;
