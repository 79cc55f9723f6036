CREATE FUNCTION orochi_internal.summary_combine(internal, internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_combine';
CREATE FUNCTION orochi_internal.summary_serialize(internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_serialize';
CREATE FUNCTION orochi_internal.summary_deserialize(bytea, internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_deserialize';
REVOKE EXECUTE ON FUNCTION orochi_internal.summary_combine, orochi_internal.summary_serialize, orochi_internal.summary_deserialize FROM PUBLIC;

DO $$
DECLARE
    d record;
BEGIN
    FOR d IN SELECT * FROM (VALUES
        ('timeweightsummary', 'mergeable summary for time-weighted averages and integrals'),
        ('countersummary', 'mergeable summary of a counter with resets'),
        ('statssummary1d', 'mergeable moments of one variable'),
        ('statssummary2d', 'mergeable moments and linear regression of two variables'),
        ('candlestick', 'mergeable open, high, low and close prices, with volume'),
        ('timevector', 'list of times and values')) v (name, comment)
    LOOP
        EXECUTE format($sql$
            CREATE TYPE orochi.%1$s;
            CREATE FUNCTION orochi_internal.%1$s_in(cstring) RETURNS orochi.%1$s %3$s, 'orochi_summary_in';
            CREATE FUNCTION orochi_internal.%1$s_out(orochi.%1$s) RETURNS cstring %3$s, 'orochi_summary_out';
            CREATE FUNCTION orochi_internal.%1$s_recv(internal) RETURNS orochi.%1$s %3$s, 'orochi_summary_recv';
            CREATE FUNCTION orochi_internal.%1$s_send(orochi.%1$s) RETURNS bytea LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'byteasend';
            CREATE TYPE orochi.%1$s (INPUT = orochi_internal.%1$s_in, OUTPUT = orochi_internal.%1$s_out,
                RECEIVE = orochi_internal.%1$s_recv, SEND = orochi_internal.%1$s_send, STORAGE = extended);
            COMMENT ON TYPE orochi.%1$s IS %2$L;
            CREATE FUNCTION orochi_internal.%1$s_result(internal) RETURNS orochi.%1$s %3$s, 'orochi_summary_result';
            REVOKE EXECUTE ON FUNCTION orochi_internal.%1$s_recv, orochi_internal.%1$s_result FROM PUBLIC
        $sql$, d.name, d.comment, $sql$LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME'$sql$);
    END LOOP;

    FOR d IN SELECT * FROM (VALUES
        ('time_weight', 'method text, ts timestamptz, value float8', 'time_weight_add', 'timeweightsummary', 'summary for time-weighted averages'),
        ('counter_agg', 'ts timestamptz, value float8', 'counter_add', 'countersummary', 'summary of a counter'),
        ('counter_agg', 'ts timestamptz, value float8, bounds tstzrange', 'counter_add', 'countersummary', 'summary of a counter, with bounds for extrapolation'),
        ('stats_agg', 'value float8', 'moments_add', 'statssummary1d', 'statistical summary of one variable'),
        ('stats_agg', 'y float8, x float8', 'regression_add', 'statssummary2d', 'statistical summary of two variables'),
        ('candlestick_agg', 'ts timestamptz, price float8, volume float8', 'candlestick_add', 'candlestick', 'candlestick of trades'),
        ('timevector', 'ts timestamptz, value float8', 'timevector_add', 'timevector', 'points in input order'),
        ('lttb', 'ts timestamptz, value float8, resolution int', 'lttb_add', 'timevector', 'points downsampled with Largest Triangle Three Buckets'),
        ('rollup', 'summary orochi.timeweightsummary', 'summary_union', 'timeweightsummary', 'merges summaries that do not overlap in time'),
        ('rollup', 'summary orochi.countersummary', 'summary_union', 'countersummary', 'merges summaries that do not overlap in time'),
        ('rollup', 'summary orochi.statssummary1d', 'summary_union', 'statssummary1d', 'merges summaries'),
        ('rollup', 'summary orochi.statssummary2d', 'summary_union', 'statssummary2d', 'merges summaries'),
        ('rolling', 'summary orochi.statssummary1d', 'summary_union', 'statssummary1d', 'merges the summaries of a window frame'),
        ('rolling', 'summary orochi.statssummary2d', 'summary_union', 'statssummary2d', 'merges the summaries of a window frame'),
        ('rollup', 'summary orochi.candlestick', 'summary_union', 'candlestick', 'merges candlesticks'),
        ('rollup', 'series orochi.timevector', 'timevector_union', 'timevector', 'concatenates timevectors')) v (name, arguments, transition, result, comment)
    LOOP
        EXECUTE format($sql$
            CREATE OR REPLACE FUNCTION orochi_internal.%3$s(state internal, %2$s) RETURNS internal
                LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_%3$s';
            REVOKE EXECUTE ON FUNCTION orochi_internal.%3$s(internal, %2$s) FROM PUBLIC;
            CREATE AGGREGATE orochi.%1$s(%2$s) (SFUNC = orochi_internal.%3$s, STYPE = internal, SSPACE = %6$s, FINALFUNC = orochi_internal.%4$s_result,
                COMBINEFUNC = orochi_internal.summary_combine, SERIALFUNC = orochi_internal.summary_serialize,
                DESERIALFUNC = orochi_internal.summary_deserialize, PARALLEL = SAFE);
            COMMENT ON AGGREGATE orochi.%1$s(%2$s) IS %5$L
        $sql$, d.name, d.arguments, d.transition, d.result, d.comment,
            CASE WHEN d.result IN ('timeweightsummary', 'countersummary', 'timevector') THEN 16384 ELSE 512 END);
    END LOOP;
END $$;
