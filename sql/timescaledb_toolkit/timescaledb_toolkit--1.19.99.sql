-- Declares Orochi's summaries and sketches again under Toolkit's names, and adds the -> operator. The types remain Orochi's.

\echo Use "CREATE EXTENSION timescaledb_toolkit" to load this file. \quit

SET LOCAL search_path = pg_catalog, pg_temp;

DO $$
BEGIN
    IF to_regtype('orochi.timevector') IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'extension "timescaledb_toolkit" requires version 0.4.0 or later of extension "orochi"',
            HINT = 'Run ALTER EXTENSION orochi UPDATE.';
    ELSIF '@extschema@' = 'orochi' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'cannot create extension "timescaledb_toolkit" in schema "orochi"', HINT = 'Add SCHEMA public.';
    END IF;
END $$;

CREATE SCHEMA toolkit_experimental;
GRANT USAGE ON SCHEMA toolkit_experimental TO PUBLIC;

CREATE DOMAIN @extschema@.timeweightsummary AS orochi.timeweightsummary;
CREATE DOMAIN @extschema@.countersummary AS orochi.countersummary;
CREATE DOMAIN @extschema@.statssummary1d AS orochi.statssummary1d;
CREATE DOMAIN @extschema@.statssummary2d AS orochi.statssummary2d;
CREATE DOMAIN @extschema@.candlestick AS orochi.candlestick;
CREATE DOMAIN @extschema@.timevector AS orochi.timevector;
CREATE DOMAIN @extschema@.hyperloglog AS orochi.hyperloglog;
CREATE DOMAIN @extschema@.tdigest AS orochi.tdigest;
CREATE DOMAIN @extschema@.uddsketch AS orochi.tdigest;

-- Toolkit passes the size of a sketch before the value.
CREATE FUNCTION toolkit_experimental.tdigest_add(state internal, buckets int, value float8) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'tdigest_add_buckets_wrapper';
CREATE FUNCTION toolkit_experimental.hyperloglog_add(state internal, buckets int, value "any") RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'hyperloglog_add_buckets_wrapper';
REVOKE EXECUTE ON FUNCTION toolkit_experimental.tdigest_add, toolkit_experimental.hyperloglog_add FROM PUBLIC;

CREATE FUNCTION @extschema@.min_val(digest orochi.tdigest) RETURNS float8 IMMUTABLE PARALLEL SAFE RETURN orochi.approx_percentile(0, digest);
CREATE FUNCTION @extschema@.max_val(digest orochi.tdigest) RETURNS float8 IMMUTABLE PARALLEL SAFE RETURN orochi.approx_percentile(1, digest);
CREATE FUNCTION @extschema@.approx_percentile_array(percentiles float8[], sketch orochi.tdigest) RETURNS float8[] IMMUTABLE STRICT PARALLEL SAFE
    RETURN ARRAY(SELECT orochi.approx_percentile(p, sketch) FROM unnest(percentiles) WITH ORDINALITY u (p, n) ORDER BY n);
-- The second byte is the precision.
CREATE FUNCTION @extschema@.stderror(sketch orochi.hyperloglog) RETURNS float8 IMMUTABLE PARALLEL SAFE
    RETURN 1.04 / sqrt(1 << get_byte(orochi_internal.hyperloglog_send(sketch), 1));

-- The pipeline element NAME calls timevector_NAME.
CREATE FUNCTION toolkit_experimental.fill_offsets(gap interval, step interval, method text) RETURNS TABLE (since interval, weight float8)
    LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    steps numeric := extract(epoch FROM gap) / nullif(extract(epoch FROM step), 0);
BEGIN
    IF lower(method) NOT IN ('locf', 'linear', 'interpolate', 'nearest') THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unrecognized fill method "%s"', method), HINT = 'Valid values: locf, linear, interpolate and nearest.';
    ELSIF extract(epoch FROM step) <= 0 OR date_trunc('month', step) <> '0' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('invalid fill_to interval "%s"', step), HINT = 'Use a positive interval without months.';
    ELSIF steps > 16777216 THEN
        RAISE program_limit_exceeded USING MESSAGE = 'fill_to would create more than 16777216 points', HINT = 'Use a longer interval.';
    END IF;
    RETURN QUERY SELECT i * step, CASE WHEN i = 0 OR lower(method) = 'locf' THEN 0 WHEN lower(method) = 'nearest' THEN (2 * i > steps)::int ELSE i / steps END::float8
        FROM generate_series(0, greatest(ceil(steps)::int - 1, 0)) i;
END $$;

DO $$
DECLARE
    d record;
    points CONSTANT text := 'orochi.unnest(series) WITH ORDINALITY p (ts, value, n)';
    pairs CONSTANT text := '(SELECT *, lead(ts) OVER w AS next_ts, lead(value) OVER w AS next_value FROM ' || points || ' WINDOW w AS (ORDER BY ts, n)) p';
    empty CONSTANT orochi.timevector := E'\\x017f';
BEGIN
    FOR d IN
        SELECT name, CASE WHEN expression ~ 'operand' THEN ', operand float8' END AS parameters, 'orochi.timevector' AS result,
            format('orochi.timevector(ts, %s ORDER BY n)', expression) AS aggregate, points AS source
        FROM (SELECT name, name || '(value)' FROM string_to_table('abs cbrt ceil floor ln log10 round sign sqrt trunc', ' ') name
            UNION ALL VALUES ('add', 'value + operand'), ('sub', 'value - operand'), ('mul', 'value * operand'), ('div', 'value / operand'),
                ('power', 'value ^ operand'), ('logn', 'ln(value) / ln(operand)'), ('mod', 'value - operand * trunc(value / operand)'),
                ('materialize', 'value')) v (name, expression)
        UNION ALL VALUES
            ('sort', NULL, 'orochi.timevector', 'orochi.timevector(ts, value ORDER BY ts, n)', points),
            ('delta', NULL, 'orochi.timevector', 'orochi.timevector(next_ts, next_value - value ORDER BY ts, n)', pairs),
            ('fill_to', ', step interval, method text', 'orochi.timevector', $sql$orochi.timevector(timezone('UTC', timezone('UTC', ts) + since),
                CASE weight WHEN 0 THEN value WHEN 1 THEN next_value ELSE value * (1 - weight) + next_value * weight END ORDER BY ts, n, since)$sql$,
                pairs || ', toolkit_experimental.fill_offsets(next_ts - ts, step, method)'),
            ('lttb', ', resolution int', 'orochi.timevector', 'orochi.lttb(ts, value, resolution)', points),
            ('sum', NULL, 'float8', 'sum(value)', points),
            ('average', NULL, 'float8', 'avg(value)', points),
            ('num_vals', NULL, 'bigint', 'count(*)', points),
            ('stats_agg', NULL, 'orochi.statssummary1d', 'orochi.stats_agg(value)', points),
            ('counter_agg', NULL, 'orochi.countersummary', 'orochi.counter_agg(ts, value)', points),
            ('time_weight', ', method text = ''linear''', 'orochi.timeweightsummary', 'orochi.time_weight(method, ts, value)', points),
            ('percentile_agg', NULL, 'orochi.tdigest', 'orochi.tdigest_agg(value)', points)
    LOOP
        EXECUTE format('CREATE FUNCTION toolkit_experimental.timevector_%s(series orochi.timevector%s) RETURNS %s IMMUTABLE STRICT PARALLEL SAFE
            RETURN (SELECT coalesce(%s, %L) FROM %s)', d.name, d.parameters, d.result, d.aggregate, CASE d.result WHEN 'orochi.timevector' THEN empty END, d.source);
    END LOOP;
END $$;

DO $$
DECLARE
    types CONSTANT oid[] := ARRAY(SELECT ('orochi.' || name)::regtype
        FROM string_to_table('timeweightsummary countersummary statssummary1d statssummary2d candlestick timevector hyperloglog tdigest', ' ') name);
    originals CONSTANT oid[] := ARRAY(SELECT p.oid FROM pg_proc p JOIN pg_depend m ON (m.classid, m.objid, m.deptype) = (p.tableoid, p.oid, 'e')
        WHERE pronamespace = 'orochi'::regnamespace AND (proargtypes::oid[] || prorettype) && types);
    additions CONSTANT oid[] := ARRAY(SELECT objid FROM pg_depend JOIN pg_extension e ON (refclassid, refobjid) = (e.tableoid, e.oid)
        WHERE extname = 'timescaledb_toolkit' AND classid = 'pg_proc'::regclass);
    -- Older clients qualify what has since become stable.
    schemas CONSTANT text[] := ARRAY['toolkit_experimental', '@extschema@'];
    target text;
    element text;
    d record;
BEGIN
    -- A copy has the signature of its original, so calls are not ambiguous with both schemas on the search_path.
    FOREACH target IN ARRAY schemas LOOP
        FOR d IN SELECT pg_get_functiondef(oid) AS definition FROM pg_proc WHERE oid = ANY (originals) AND prokind = 'f' LOOP
            EXECUTE replace(d.definition, 'CREATE OR REPLACE FUNCTION orochi.', format('CREATE FUNCTION %s.', target));
        END LOOP;
        FOR d IN SELECT * FROM pg_aggregate JOIN (
            SELECT oid, proname, pg_get_function_arguments(oid), NULL::regproc FROM pg_proc WHERE oid = ANY (originals) AND proname NOT IN ('tdigest_agg', 'hyperloglog_agg')
            UNION ALL VALUES ('orochi.tdigest_agg(float8)'::regprocedure, 'percentile_agg', 'value float8', NULL::regproc),
                ('orochi.rollup(orochi.tdigest)', 'percentile_agg', 'sketch orochi.tdigest', NULL),
                ('orochi.tdigest_agg(float8)', 'tdigest', 'value float8', NULL),
                ('orochi.tdigest_agg(float8)', 'tdigest', 'buckets int, value float8', 'toolkit_experimental.tdigest_add'),
                ('orochi.hyperloglog_agg("any")', 'approx_count_distinct', 'value "any"', NULL),
                ('orochi.hyperloglog_agg("any")', 'hyperloglog', 'buckets int, value "any"', 'toolkit_experimental.hyperloglog_add')
            ) v (original, name, arguments, transition) ON original = aggfnoid
        LOOP
            EXECUTE format('CREATE AGGREGATE %s.%I(%s) (SFUNC = %s, STYPE = internal, SSPACE = %s, FINALFUNC = %s, COMBINEFUNC = %s, SERIALFUNC = %s,
                DESERIALFUNC = %s, PARALLEL = SAFE)', target, d.name, d.arguments, coalesce(d.transition, d.aggtransfn), d.aggtransspace, d.aggfinalfn,
                d.aggcombinefn, d.aggserialfn, d.aggdeserialfn);
        END LOOP;
        EXECUTE format($sql$CREATE FUNCTION %s.time_bucket_range(bucket_width interval, ts timestamptz) RETURNS tstzrange IMMUTABLE STRICT PARALLEL SAFE
            RETURN tstzrange(orochi.time_bucket(bucket_width, ts), timezone('UTC', timezone('UTC', orochi.time_bucket(bucket_width, ts)) + bucket_width))$sql$, target);
    END LOOP;

    -- "subject -> NAME(arguments)" calls NAME(subject, arguments). The right operand is a row of the arguments, whose type selects the operator.
    FOR d IN SELECT p.oid::regproc AS function, replace(proname, 'timevector_', '') AS name, pg_get_function_result(p.oid) AS result, provolatile,
            pronamespace = 'toolkit_experimental'::regnamespace AS is_experimental, proargtypes[subject - 1]::regtype AS subject, a.*
        FROM pg_proc p, LATERAL (SELECT min(i) FROM generate_series(1, pronargs) i WHERE proargtypes[i - 1] = ANY (types)) s (subject), LATERAL (
            SELECT string_agg(field, ', ' ORDER BY i) FILTER (WHERE i <> subject) AS fields,
                string_agg(concat(field, ' = ' || pg_get_function_arg_default(p.oid, i)), ', ' ORDER BY i) FILTER (WHERE i <> subject) AS parameters,
                string_agg(name, ', ' ORDER BY i) FILTER (WHERE i <> subject) AS names,
                string_agg(CASE i WHEN subject THEN '$1' ELSE '($2).' || name END, ', ' ORDER BY i) AS arguments
            FROM generate_series(1, pronargs) i, quote_ident(proargnames[i]) name, concat(name, ' ', proargtypes[i - 1]::regtype) field) a
        WHERE p.oid = ANY (originals || additions) AND prokind = 'f' AND subject IS NOT NULL ORDER BY is_experimental, p.oid
    LOOP
        element := format('toolkit_experimental.%s_element', d.name);
        IF to_regtype(element) IS NULL THEN
            EXECUTE format('CREATE TYPE %s AS (%s)', element, d.fields);
            FOREACH target IN ARRAY CASE WHEN d.is_experimental THEN schemas[:1] ELSE schemas END LOOP
                EXECUTE format('CREATE FUNCTION %s.%I(%s) RETURNS %s IMMUTABLE PARALLEL SAFE RETURN ROW(%s)::%4$s', target, d.name, d.parameters, element, d.names);
            END LOOP;
        END IF;
        EXECUTE format('CREATE FUNCTION toolkit_experimental.arrow(%s, %s) RETURNS %s %s PARALLEL SAFE BEGIN ATOMIC SELECT %s(%s); END',
            d.subject, element, d.result, CASE d.provolatile WHEN 'i' THEN 'IMMUTABLE' ELSE 'STABLE' END, d.function, d.arguments);
        EXECUTE format('CREATE OPERATOR %s.-> (LEFTARG = %s, RIGHTARG = %s, FUNCTION = toolkit_experimental.arrow)', schemas[2], d.subject, element);
    END LOOP;
END $$;
