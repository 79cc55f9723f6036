CREATE FUNCTION orochi_internal.gapfill_support(request internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_support_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.gapfill_support FROM PUBLIC;
CREATE FUNCTION orochi_internal.gapfill_bound(sample anyelement, strategy integer, bound "any") RETURNS anyelement
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_bound_wrapper';
-- STABLE keeps the fill on the coordinator.
CREATE FUNCTION orochi_internal.gapfill_series(bucket_width "any", has_timezone boolean, timezone text, first_time anyelement, last_time anyelement,
        previous_bucket anyelement, row_bucket anyelement, next_bucket anyelement, row_exists boolean) RETURNS SETOF anyelement
    LANGUAGE c STABLE PARALLEL SAFE ROWS 2 AS 'MODULE_PATHNAME', 'gapfill_series_wrapper';
CREATE FUNCTION orochi_internal.gapfill_interpolate(bucket anyelement, row_bucket anyelement, next_bucket anyelement,
        row_value anycompatible, next_value anycompatible, prev record, next record) RETURNS anycompatible
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_interpolate_wrapper';

-- The markers are VOLATILE, so that they are neither folded nor accepted in indexes and continuous aggregates.
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width smallint, ts smallint, start smallint DEFAULT NULL, finish smallint DEFAULT NULL)
    RETURNS smallint LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width integer, ts integer, start integer DEFAULT NULL, finish integer DEFAULT NULL)
    RETURNS integer LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width bigint, ts bigint, start bigint DEFAULT NULL, finish bigint DEFAULT NULL)
    RETURNS bigint LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts date, start date DEFAULT NULL, finish date DEFAULT NULL)
    RETURNS date LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts timestamp, start timestamp DEFAULT NULL, finish timestamp DEFAULT NULL)
    RETURNS timestamp LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts timestamptz, start timestamptz DEFAULT NULL, finish timestamptz DEFAULT NULL)
    RETURNS timestamptz LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts timestamptz, timezone text, start timestamptz DEFAULT NULL, finish timestamptz DEFAULT NULL)
    RETURNS timestamptz LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts, timezone);
CREATE FUNCTION orochi.locf(value anyelement, prev anyelement DEFAULT NULL, treat_null_as_missing boolean DEFAULT false) RETURNS anyelement
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value smallint, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS smallint
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value integer, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS integer
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value bigint, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS bigint
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value real, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS real
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value double precision, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS double precision
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';

DO $$
DECLARE
    marker regprocedure;
    description text;
BEGIN
    FOR marker, description IN SELECT p.oid, d.words FROM pg_catalog.pg_proc p JOIN (VALUES
            ('time_bucket_gapfill', 'time_bucket that adds a row for each missing bucket'),
            ('locf', 'fills gaps with the last observed value'),
            ('interpolate', 'fills gaps by linear interpolation')) d (name, words) ON p.proname = d.name
        WHERE p.pronamespace = 'orochi'::regnamespace
    LOOP
        EXECUTE format('COMMENT ON FUNCTION %s IS %L', marker, description);
    END LOOP;
END $$;
