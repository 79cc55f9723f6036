CREATE FUNCTION orochi_internal.summary_value(summary bytea, accessor text, option text) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_value';
CREATE FUNCTION orochi_internal.summary_time(summary bytea, accessor text) RETURNS timestamptz
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_time';
CREATE FUNCTION orochi_internal.summary_interpolate(summary bytea, accessor text, unit text, start timestamptz, finish timestamptz, prev bytea, next bytea)
    RETURNS float8 LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_interpolate';

-- The wrappers are not STRICT, which would prevent inlining.
DO $$
DECLARE
    d record;
    signature text;
BEGIN
    FOR d IN SELECT *, coalesce(', ' || option || ' text', '') AS parameter, coalesce(' = ' || quote_literal(preset), '') AS default_clause FROM (VALUES
        ('timeweightsummary', 'average', NULL, NULL, 'time-weighted average'),
        ('timeweightsummary', 'integral', 'unit', 'second', 'area under the curve'),
        ('timeweightsummary countersummary', 'first_val first_time', NULL, NULL, 'earliest point'),
        ('timeweightsummary countersummary', 'last_val last_time', NULL, NULL, 'latest point'),
        ('countersummary', 'delta', NULL, NULL, 'increase, adjusted for resets'),
        ('countersummary', 'rate', NULL, NULL, 'increase per second'),
        ('countersummary', 'time_delta', NULL, NULL, 'seconds from the first to the last point'),
        ('countersummary', 'idelta_left irate_left', NULL, NULL, 'change between the first two points'),
        ('countersummary', 'idelta_right irate_right', NULL, NULL, 'change between the last two points'),
        ('countersummary', 'extrapolated_delta extrapolated_rate', 'method', 'prometheus', 'change extrapolated to the bounds'),
        ('countersummary', 'num_elements', NULL, NULL, 'number of distinct times'),
        ('countersummary', 'num_changes', NULL, NULL, 'number of changes, including resets'),
        ('countersummary', 'num_resets', NULL, NULL, 'number of resets'),
        ('countersummary', 'counter_zero_time', NULL, NULL, 'time at which the least-squares line is zero'),
        ('countersummary statssummary2d', 'slope intercept', NULL, NULL, 'coefficient of the least-squares line'),
        ('countersummary statssummary2d', 'corr', NULL, NULL, 'correlation coefficient'),
        ('statssummary1d statssummary2d', 'num_vals', NULL, NULL, 'number of rows'),
        ('statssummary1d', 'average sum', NULL, NULL, '%s of the values'),
        ('statssummary1d', 'stddev variance skewness kurtosis', 'method', 'sample', 'sample or population %s'),
        ('statssummary2d', 'average_x average_y sum_x sum_y', NULL, NULL, '%s of %s'),
        ('statssummary2d', 'stddev_x stddev_y variance_x variance_y skewness_x skewness_y kurtosis_x kurtosis_y', 'method', 'sample', 'sample or population %s of %s'),
        ('statssummary2d', 'covariance', 'method', 'sample', 'sample or population covariance'),
        ('statssummary2d', 'x_intercept', NULL, NULL, 'x at which the least-squares line is zero'),
        ('statssummary2d', 'determination_coeff', NULL, NULL, 'coefficient of determination'),
        ('candlestick', 'open high low close', NULL, NULL, '%s price'),
        ('candlestick', 'open_time high_time low_time close_time', NULL, NULL, 'time of the %s price'),
        ('candlestick', 'volume', NULL, NULL, 'total volume'),
        ('candlestick', 'vwap', NULL, NULL, 'volume-weighted average price')) v (types, names, option, preset, comment),
        string_to_table(types, ' ') type, string_to_table(names, ' ') name
    LOOP
        signature := format('orochi.%s(summary orochi.%s%s', d.name, d.type, d.parameter);
        EXECUTE format('CREATE FUNCTION %s%s) RETURNS %s LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN ' || CASE WHEN d.name ~ '_time$'
                THEN 'orochi_internal.summary_time(orochi_internal.%s_send(summary), %L)'
                ELSE 'orochi_internal.summary_value(orochi_internal.%s_send(summary), %L, %s)' END,
            signature, d.default_clause, CASE WHEN d.name ~ '_time$' THEN 'timestamptz' WHEN d.name ~ '^num_' THEN 'bigint' ELSE 'float8' END,
            d.type, d.name, coalesce(d.option, quote_literal('')));
        EXECUTE format('COMMENT ON FUNCTION %s) IS %L', signature, format(d.comment, VARIADIC string_to_array(d.name, '_')));

        -- STABLE, because adding an interval depends on the time zone.
        CONTINUE WHEN d.type = 'statssummary1d' OR d.name NOT IN ('average', 'integral', 'delta', 'rate');
        EXECUTE format($sql$
            CREATE FUNCTION orochi.interpolated_%1$s(summary orochi.%2$s, start timestamptz, "interval" interval,
                    prev orochi.%2$s = NULL, next orochi.%2$s = NULL%3$s) RETURNS float8 LANGUAGE sql STABLE PARALLEL SAFE
                RETURN orochi_internal.summary_interpolate(orochi_internal.%2$s_send(summary), %1$L, %4$s, start, start + "interval",
                    orochi_internal.%2$s_send(prev), orochi_internal.%2$s_send(next));
            COMMENT ON FUNCTION orochi.interpolated_%1$s IS '%1$s over a whole bucket, interpolated from its neighbors'
        $sql$, d.name, d.type, d.parameter || d.default_clause, coalesce(d.option, quote_literal('')));
    END LOOP;
END $$;

CREATE FUNCTION orochi.with_bounds(summary orochi.countersummary, bounds tstzrange) RETURNS orochi.countersummary
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_with_bounds';
COMMENT ON FUNCTION orochi.with_bounds IS 'sets the bounds for extrapolation';
CREATE FUNCTION orochi.candlestick(ts timestamptz, open float8, high float8, low float8, close float8, volume float8) RETURNS orochi.candlestick
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_candlestick';
COMMENT ON FUNCTION orochi.candlestick IS 'candlestick of prices that are already aggregated';
CREATE FUNCTION orochi.unnest(series orochi.timevector) RETURNS TABLE ("time" timestamptz, value float8)
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'timevector_unnest_wrapper';
COMMENT ON FUNCTION orochi.unnest IS 'points of a timevector';
