-- The conventions of timescaledb--2.8.99.sql apply.

\echo Use "ALTER EXTENSION timescaledb UPDATE" to load this file. \quit

SET LOCAL search_path = pg_catalog, pg_temp;

-- An older node would install the older functions, and compute other buckets.
DO $$
BEGIN
    IF orochi.cluster_version() < 3 THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'this version of extension "timescaledb" requires Orochi 0.5.0 on all nodes',
            HINT = 'Finish the upgrade with orochi.finalize_upgrade(), or use VERSION ''2.22.99''.';
    END IF;
END $$;

-- Time buckets
--
-- A function whose results change is moved instead of replaced, so that the indexes, views and aggregates that call it keep their meaning.
-- Its successor only adjusts arguments. It is inlined and folded, which leaves the call that chunk pruning and vectorization know.

-- Copies from Orochi 0.4.0 depend on what the session takes the abbreviation UTC for.
CREATE OR REPLACE FUNCTION @extschema@.time_bucket(bucket_width interval, ts timestamptz) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.time_bucket(bucket_width, ts);
CREATE OR REPLACE FUNCTION @extschema@.time_bucket(bucket_width interval, ts timestamptz, origin timestamptz) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.time_bucket(bucket_width, ts, origin);
CREATE OR REPLACE FUNCTION @extschema@.time_bucket(bucket_width interval, ts timestamptz, "offset" interval) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.time_bucket(bucket_width, ts, "offset");

-- TimescaleDB subtracts an offset from each time, while Orochi shifts the buckets. The two differ where subtracting months clamps the day.
CREATE FUNCTION _timescaledb_internal.checked_month_offset(bucket_width interval, shift interval) RETURNS interval
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF date_trunc('month', bucket_width) = '0' OR shift - date_trunc('month', shift) NOT BETWEEN '0' AND '27 days' THEN
        RAISE feature_not_supported USING MESSAGE = format('offset "%s" is not supported for buckets of "%s"', shift, bucket_width),
            DETAIL = 'An offset with months requires buckets of months, and can add between 0 and 27 days.', HINT = 'Specify the offset in days, or pass an origin.';
    END IF;
    RETURN shift;
END $$;
CREATE FUNCTION _timescaledb_internal.checked_offset(bucket_width interval, shift interval) RETURNS interval
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', shift) <> interval '0' THEN _timescaledb_internal.checked_month_offset(bucket_width, shift) ELSE shift END;

-- Buckets of months take only the month from their origin.
DO $$
DECLARE
    type text;
    month text;
BEGIN
    FOR type, month IN VALUES ('timestamp', $sql$date_trunc('month', origin)$sql$), ('date', $sql$date_trunc('month', origin::timestamp)::date$sql$),
        ('timestamptz', $sql$date_trunc('month', origin AT TIME ZONE 'Etc/UTC') AT TIME ZONE 'Etc/UTC'$sql$)
    LOOP
        EXECUTE format($ddl$
            ALTER FUNCTION %1$s.time_bucket(interval, %2$s, %2$s) SET SCHEMA _timescaledb_internal;
            CREATE FUNCTION %1$s.time_bucket(bucket_width interval, ts %2$s, origin %2$s) RETURNS %2$s LANGUAGE sql IMMUTABLE PARALLEL SAFE
                RETURN orochi.time_bucket(bucket_width, ts, CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN origin ELSE %3$s END);
            ALTER FUNCTION %1$s.time_bucket(interval, %2$s, interval) SET SCHEMA _timescaledb_internal;
            CREATE FUNCTION %1$s.time_bucket(bucket_width interval, ts %2$s, "offset" interval) RETURNS %2$s LANGUAGE sql IMMUTABLE PARALLEL SAFE
                RETURN orochi.time_bucket(bucket_width, ts, _timescaledb_internal.checked_offset(bucket_width, "offset"));
            $ddl$, '@extschema@', type, month);
    END LOOP;
END $$;

-- In a time zone, the month's first midnight may not exist, so the origin becomes an offset. Calling the moved function matches existing indexes.
CREATE FUNCTION _timescaledb_internal.month_offset(bucket_width interval, origin timestamp) RETURNS interval
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN origin <> date_trunc('month', origin) THEN
        CASE WHEN date_trunc('month', bucket_width) <> interval '0' THEN age(date_trunc('month', origin), timestamp '2000-01-01') END END;
ALTER FUNCTION @extschema@.time_bucket(interval, timestamptz, text, timestamptz, interval) SET SCHEMA _timescaledb_internal;
CREATE FUNCTION @extschema@.time_bucket(bucket_width interval, ts timestamptz, timezone text, origin timestamptz = NULL, "offset" interval = NULL)
    RETURNS timestamptz LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN _timescaledb_internal.time_bucket(bucket_width, ts, timezone,
        CASE WHEN _timescaledb_internal.month_offset(bucket_width, origin AT TIME ZONE timezone) IS NULL THEN origin END,
        COALESCE(_timescaledb_internal.month_offset(bucket_width, origin AT TIME ZONE timezone)
            + COALESCE(_timescaledb_internal.checked_offset(bucket_width, "offset"), '0'), _timescaledb_internal.checked_offset(bucket_width, "offset")));

-- A null origin gives null.
ALTER FUNCTION timescaledb_experimental.time_bucket_ng(interval, timestamptz, timestamptz, text) SET SCHEMA _timescaledb_internal;
ALTER FUNCTION timescaledb_experimental.time_bucket_ng(interval, timestamptz, timestamptz) SET SCHEMA _timescaledb_internal;
CREATE FUNCTION timescaledb_experimental.time_bucket_ng(bucket_width interval, ts timestamptz, origin timestamptz, timezone text) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN CASE WHEN origin IS NOT NULL THEN orochi.time_bucket(bucket_width, ts, timezone, origin) END;
CREATE FUNCTION timescaledb_experimental.time_bucket_ng(bucket_width interval, ts timestamptz, origin timestamptz = timestamp '2000-01-01') RETURNS timestamptz
    LANGUAGE sql STABLE PARALLEL SAFE RETURN timescaledb_experimental.time_bucket_ng(bucket_width, ts, origin, current_setting('TimeZone'));

-- Hypertables

CREATE FUNCTION _timescaledb_internal.default_interval(relation regclass, time_column text) RETURNS text
    STABLE RETURN CASE (SELECT atttypid::regtype FROM pg_attribute WHERE attrelid = relation AND attname = time_column)
        WHEN 'int2'::regtype THEN '10000' WHEN 'int4'::regtype THEN '100000' WHEN 'int8'::regtype THEN '1000000' ELSE '7 days' END;

CREATE OR REPLACE FUNCTION _timescaledb_internal.create_hypertable(relation regclass, time_column text, partitioning_column text = NULL, number_partitions int = NULL,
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
        created := orochi.create_hypertable(relation, time_column, COALESCE(chunk_interval, _timescaledb_internal.default_interval(relation, time_column)),
            default_indexes, if_not_exists, migrate_data);
    END IF;
    IF created AND num_nonnulls(partitioning_column, number_partitions, partitioning_func) > 0 THEN
        PERFORM _timescaledb_internal.skip_dimension(relation, partitioning_column, number_partitions, false);
    END IF;
    IF created AND num_nonnulls(chunk_schema, chunk_prefix) > 0 THEN
        RAISE NOTICE 'chunks have the schema and name of hypertable "%", skipping the associated schema and prefix', relation;
    END IF;
    SELECT r.id, r.schema_name, r.name INTO hypertable_id, schema_name, table_name FROM _timescaledb_internal.relations r WHERE r.oid = relation;
END $$;

CREATE FUNCTION @extschema@.set_partitioning_interval(hypertable regclass, partition_interval anyelement, dimension_name name = NULL) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT _timescaledb_internal.refuse('a second dimension', dimension_name <> time_column, 'Name the time column.') FROM _timescaledb_internal.owned_hypertable(hypertable);
    SELECT orochi.set_chunk_time_interval(hypertable, partition_interval);
$$;

CREATE FUNCTION @extschema@.set_number_partitions(hypertable regclass, number_partitions int, dimension_name name = NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM _timescaledb_internal.owned_hypertable(hypertable), _timescaledb_internal.column_of(hypertable, dimension_name);
    IF (number_partitions BETWEEN 1 AND 32767) IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = format('invalid number of partitions for hypertable "%s"', hypertable), HINT = 'Specify between 1 and 32767.';
    END IF;
    RAISE NOTICE 'hypertable "%" is partitioned by time only, skipping the number of partitions', hypertable;
END $$;

CREATE FUNCTION _timescaledb_internal.report_zone_maps(relation regclass, column_name name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM _timescaledb_internal.owned_hypertable(relation), _timescaledb_internal.column_of(relation, COALESCE(column_name, ''));
    RAISE NOTICE 'columnar chunks of hypertable "%" always use zone maps, skipping column "%"', relation, column_name;
END $$;
CREATE FUNCTION @extschema@.enable_chunk_skipping(hypertable regclass, column_name name, if_not_exists boolean = false, OUT column_stats_id int, OUT enabled boolean)
    BEGIN ATOMIC SELECT NULL::int, false FROM _timescaledb_internal.report_zone_maps(hypertable, column_name); END;
CREATE FUNCTION @extschema@.disable_chunk_skipping(hypertable regclass, column_name name, if_not_exists boolean = false,
    OUT hypertable_id int, OUT column_name name, OUT disabled boolean)
    BEGIN ATOMIC SELECT hypertable::oid::int, column_name, false FROM _timescaledb_internal.report_zone_maps(hypertable, column_name); END;

-- Table options

-- The columnar option bloom_filter for a list such as 'bloom(a), minmax(b)'. Zone maps need no option.
CREATE FUNCTION _timescaledb_internal.bloom_columns(relation regclass, indexes text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    item CONSTANT text := ' *(?:compress_)?(bloom|min_?max) *[(] *((?:"[^"]*")+|[^][:space:]"(),.]+) *[)] *';
    pattern CONSTANT text := replace(item, ' ', '[[:space:]]');
    entry record;
    names text[] := '{}';
BEGIN
    IF indexes !~* format('^(%s(,%1$s)*)?$', pattern) THEN
        RAISE invalid_parameter_value USING MESSAGE = format('invalid sparse indexes "%s" for hypertable "%s"', indexes, relation),
            HINT = 'Use a comma-separated list of bloom(column) and minmax(column).';
    END IF;
    FOR entry IN SELECT lower(part[1]) AS kind, name, c.type
        FROM regexp_matches(indexes, pattern, 'gi') part, unnest(parse_ident(part[2])) name, _timescaledb_internal.column_of(relation, name) c
    LOOP
        CONTINUE WHEN entry.kind <> 'bloom';
        IF entry.type = ANY ('{int2, int4, int8, numeric, text, varchar, bytea, uuid, date, time, timestamp, timestamptz}'::regtype[]) THEN
            names := names || quote_ident(entry.name);
        ELSE
            RAISE NOTICE 'skipping the Bloom filter on column "%" of type %', entry.name, entry.type;
        END IF;
    END LOOP;
    RETURN array_to_string(names, ', ');
END $$;

CREATE OR REPLACE FUNCTION _timescaledb_internal.parse_options(names text[], settings text[]) RETURNS jsonb
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    synonyms CONSTANT jsonb := '{"compress": "columnstore", "enable_columnstore": "columnstore", "compress_segmentby": "segmentby", "segment_by": "segmentby",
        "compress_orderby": "orderby", "order_by": "orderby", "chunk_time_interval": "chunk_interval", "partitioning_column": "partition_column",
        "compress_chunk_interval": "compress_chunk_time_interval", "compress_index": "index", "compress_sparse_index": "index", "sparse_index": "index"}';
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

CREATE OR REPLACE FUNCTION _timescaledb_internal.set_options(relation regclass, options jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    target orochi.hypertables := _timescaledb_internal.owned_hypertable(relation);
    unrecognized text := min(name) FROM jsonb_object_keys(options - '{columnstore, segmentby, orderby, index, chunk_interval, compress_chunk_time_interval}'::text[]) name;
    sorting jsonb := COALESCE((SELECT to_jsonb(s) FROM _timescaledb_internal.sort_options s WHERE s.relation = target.hypertable), '{}') || options;
BEGIN
    IF unrecognized IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unrecognized parameter "timescaledb.%s"', unrecognized),
            HINT = 'Valid parameters are enable_columnstore, segmentby, orderby, index, chunk_interval and, in CREATE TABLE, hypertable, partition_column and create_default_indexes.';
    END IF;
    IF (options ->> 'compress_chunk_time_interval')::interval > '0' THEN
        RAISE NOTICE 'compression does not merge chunks of hypertable "%", skipping compress_chunk_time_interval', relation;
    END IF;
    IF jsonb_typeof(orochi_internal.literal_age(options ->> 'chunk_interval')) = 'number' THEN
        PERFORM orochi.set_chunk_time_interval(relation, (options ->> 'chunk_interval')::bigint);
    ELSIF options ? 'chunk_interval' THEN
        PERFORM orochi.set_chunk_time_interval(relation, COALESCE(options ->> 'chunk_interval', _timescaledb_internal.default_interval(relation, target.time_column)));
    END IF;
    IF options ? 'index' THEN
        PERFORM orochi.columnar_set_options(target.hypertable, bloom_filter => _timescaledb_internal.bloom_columns(target.hypertable, options ->> 'index'));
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
