"""time_weight, counter_agg, stats_agg, candlestick_agg, lttb and their alias extension, compared with plain SQL."""

import io
from contextlib import closing

import psycopg2
import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

PATH = {"search_path": "public,orochi", "timezone": "UTC"}
START = "timestamptz '2024-01-01 UTC'"
TABLE = "CREATE TABLE samples (at timestamptz NOT NULL, series int, source int, v float8, w float8)"
#: Unordered, with duplicate times and NULLs. Series 4 has one row, and series 5 is constant.
FILL = f"""SELECT setseed({settings.SEED % 1000} / 1000.0); INSERT INTO samples
    SELECT {START} + floor(random() * 900) * interval '241.5 s', i % 4, i % 7, nullif(floor(random() ^ 2 * 40), 7), nullif(floor(random() * 9), 3)
    FROM generate_series(1, 1200) i UNION ALL VALUES ({START}, 4, 1, 5, NULL), ({START}, 5, 1, 2, 1), ({START} + '1 hour', 5, 2, 2, 3)"""
AGGREGATES = {"locf": "time_weight('LOCF', at, v)", "linear": "time_weight('Linear', at, v)", "counter": "counter_agg(at, v)",
              "one": "stats_agg(v)", "two": "stats_agg(v, w)", "candle": "candlestick_agg(at, v, w)"}
SUMMARIES = ", ".join(f"{call} AS {name}" for name, call in AGGREGATES.items())
ROLLUPS = ", ".join(f"rollup({name}) AS {name}" for name in AGGREGATES)
BY_SERIES = f"SELECT series, {SUMMARIES} FROM samples GROUP BY 1"
HOURLY = f"SELECT time_bucket('1 hour', at) AS hour, series, {SUMMARIES} FROM samples GROUP BY 1, 2"


def top(value, order):
    return f"(array_agg({value} ORDER BY {order}))[1]"


STEPS = """SELECT *, CASE WHEN v < previous THEN v ELSE v - previous END AS step, date_part('epoch', at) - 946684800 AS x,
        v + sum(CASE WHEN v < previous THEN previous ELSE 0 END) OVER (PARTITION BY series ORDER BY at) AS adjusted
    FROM (SELECT series, at, max(v) AS v, lag(max(v)) OVER s AS previous, date_part('epoch', at - lag(at) OVER s) AS dt
        FROM samples WHERE v IS NOT NULL GROUP BY 1, 2 WINDOW s AS (PARTITION BY series ORDER BY at)) p"""
DEVIATIONS = "SELECT *, v - avg(v) OVER (PARTITION BY series) AS d FROM samples WHERE v IS NOT NULL"
#: For each row source, the accessors and their equivalents.
EQUIVALENTS = {
    STEPS: {
        "average(locf)": "sum(previous * dt) / sum(dt)", "integral(linear, 'hours')": "coalesce(sum((previous + v) / 2 * dt) / 3600, 0)",
        "first_val(locf)": top("v", "at"), "last_val(counter)": top("v", "at DESC"), "first_time(counter)": "min(at)", "last_time(linear)": "max(at)",
        "delta(counter)": "coalesce(sum(step), 0)", "rate(counter)": "sum(step) / sum(dt)", "time_delta(counter)": "max(x) - min(x)",
        "idelta_left(counter)": top("coalesce(step, 0)", "dt IS NULL, at"), "irate_left(counter)": top("step / dt", "dt IS NULL, at"),
        "idelta_right(counter)": top("coalesce(step, 0)", "at DESC"), "irate_right(counter)": top("step / dt", "at DESC"),
        "num_elements(counter)": "count(*)", "num_resets(counter)": "count(v < previous OR NULL)", "num_changes(counter)": "count(v <> previous OR NULL)",
        "slope(counter)": "regr_slope(adjusted, x)", "intercept(counter)": "regr_intercept(adjusted, x)", "corr(counter)": "corr(adjusted, x)",
        "date_part('epoch', counter_zero_time(counter))": "946684800 - regr_intercept(adjusted, x) / nullif(regr_slope(adjusted, x), 0)"},
    DEVIATIONS: {
        "average(one)": "avg(v)", "sum(one)": "sum(v)", "num_vals(one)": "count(v)", "stddev(one)": "stddev(v)", "variance(one, 'pop')": "var_pop(v)",
        "skewness(one, 'population')": "avg(d ^ 3) / nullif(stddev_pop(v), 0) ^ 3", "kurtosis(one)": "sum(d ^ 4) / nullif(variance(v), 0) ^ 2 / (count(v) - 1)",
        "slope(two)": "regr_slope(v, w)", "intercept(two)": "regr_intercept(v, w)", "x_intercept(two)": "-regr_intercept(v, w) / nullif(regr_slope(v, w), 0)",
        "corr(two)": "corr(v, w)", "determination_coeff(two)": "regr_r2(v, w)", "covariance(two)": "covar_samp(v, w)", "average_y(two)": "regr_avgy(v, w)",
        "sum_x(two)": "sum(w)", "stddev_x(two, 'pop')": "stddev_pop(w)", "num_vals(two)": "nullif(regr_count(v, w), 0)",
        "open(candle)": top("v", "at, v"), "close(candle)": top("v", "at DESC, v DESC"), "high(candle)": "max(v)", "low(candle)": "min(v)",
        "open_time(candle)": "min(at)", "close_time(candle)": "max(at)", "high_time(candle)": top("at", "v DESC, at"), "low_time(candle)": top("at", "v, at"),
        "volume(candle)": "sum(w)", "vwap(candle)": "sum(v * w) / sum(w)"},
}


def cells(session, query):
    """All values of a result, with numbers as floats."""
    return [cell if cell is None or ":" in cell else float(cell) for row in ok(session, query) for cell in row]


def assert_same(session, query, reference):
    expected = cells(session, reference)
    assert expected and cells(session, query) == pytest.approx(expected, rel=1e-8, abs=1e-9, nan_ok=True), query


def check(session, summaries):
    """Compares a query for the summaries of each series with the rows."""
    for source, pairs in EQUIVALENTS.items():
        assert_same(session, f"SELECT {', '.join(pairs)} FROM ({summaries}) s ORDER BY series",
                    f"SELECT {', '.join(pairs.values())} FROM ({source}) s GROUP BY series ORDER BY series")


def plan(session, query):
    return "\n".join(line for line, in ok(session, f"EXPLAIN (ANALYZE, VERBOSE) {query}"))


def points(*values):
    """A row source with a point every 10 seconds."""
    return f"(SELECT {START} + n * interval '10 s' AS at, v FROM unnest('{{{','.join(map(str, values))}}}'::float8[]) WITH ORDINALITY u (v, n)) p"


@pytest.fixture(name="db")
def connection(server, database):
    with closing(server.connect(database, options=PATH)) as session:
        ok(session, f"{TABLE}; {FILL}; GRANT SELECT ON samples TO PUBLIC")
        yield session


def test_serial_spilled_and_parallel_plans(db):
    ok(db, "SET ROLE pg_signal_backend")
    check(db, BY_SERIES)
    ok(db, "SET work_mem = 64; SET enable_sort = off; SET jit = off")
    assert "Disk Usage" in plan(db, HOURLY)
    check(db, f"SELECT series, {ROLLUPS} FROM ({HOURLY}) h GROUP BY 1")
    # Partitions make the partial states overlap even if one process reads all rows.
    ok(db, f"""RESET ROLE; RESET work_mem; RESET enable_sort; ALTER TABLE samples RENAME TO plain; {TABLE} PARTITION BY LIST (source);
        CREATE TABLE low PARTITION OF samples FOR VALUES IN (0, 1); CREATE TABLE high PARTITION OF samples DEFAULT;
        INSERT INTO samples TABLE plain; ANALYZE samples;
        SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0; SET max_parallel_workers_per_gather = 2; SET enable_partitionwise_aggregate = on""")
    found = plan(db, BY_SERIES)
    assert "Gather" in found and "Partial" in found, found
    check(db, BY_SERIES)


def test_window_frames(db):
    ok(db, "CREATE TABLE few AS SELECT row_number() OVER () AS n, * FROM (SELECT * FROM samples ORDER BY at LIMIT 50) s ORDER BY random()")
    calls = [*AGGREGATES.values(), "lttb(at, v, 4)"]
    ok(db, "UPDATE few SET n = 60 - n WHERE n BETWEEN 20 AND 40")
    for width in (3, 100):
        assert ok(db, f"SELECT {', '.join(f'{call} OVER f' for call in calls)} FROM few WINDOW f AS (ORDER BY n ROWS {width} PRECEDING) ORDER BY n") == ok(
            db, f"""SELECT s.* FROM few f,
                LATERAL (SELECT {', '.join(calls)} FROM (SELECT * FROM few WHERE n BETWEEN f.n - {width} AND f.n ORDER BY n) r) s ORDER BY n""")
    assert_same(db, f"""SELECT stddev(rolling(one) OVER f), delta(rollup(counter) OVER f) FROM ({HOURLY}) h WHERE series = 1
        WINDOW f AS (ORDER BY hour RANGE '5 hours' PRECEDING) ORDER BY hour""", f"""SELECT stddev(v), delta(counter_agg(at, v))
        FROM ({HOURLY}) h JOIN samples USING (series) WHERE series = 1 AND at >= hour - interval '5 hours' AND at < hour + '1 hour'
        GROUP BY hour ORDER BY hour""")


def test_interpolation_and_extrapolation(db):
    for name, call, expected in [("average", "locf", [10, 26, 20]), ("average", "linear", [17.5, 25.5, 20]), ("integral", "locf", [150, 650, 500]),
                                 ("delta", "counter", [15, 25, 0]), ("rate", "counter", [1, 1, 0])]:
        assert cells(db, f"""SELECT interpolated_{name}(s, b, '25 s', lag(s) OVER (ORDER BY b), lead(s) OVER (ORDER BY b)) FROM (
            SELECT time_bucket('25 s', at) AS b, {AGGREGATES[call]} AS s FROM {points(10, 'NULL', 30, 'NULL', 20, 20)} GROUP BY 1) s ORDER BY b"""
                     ) == pytest.approx(expected), (name, call)
    bounds = f"tstzrange({START}, {START} + '40 s')"
    assert cells(db, f"""SELECT extrapolated_delta(counter_agg(at, v, {bounds}), 'prometheus'), extrapolated_rate(with_bounds(counter_agg(at, v), {bounds})),
        delta(counter_agg(at, v, tstzrange(NULL, {START} + '30 s', '[]'))) FROM {points(100, 110, 10)}""") == [40, 1, 20]


def test_special_values_and_errors(db):
    assert ok(db, f"SELECT {SUMMARIES}, lttb(at, v, 3), counter_agg(NULL, 1) FROM samples WHERE v IS NULL") == [(None,) * 8]
    for values in [(1, "NaN", 2), (1, "inf", 2), ("inf", 1, "-inf"), ("-inf",)]:
        assert_same(db, f"""SELECT average(s), variance(s, 'pop'), high(c), low(c) FROM (SELECT stats_agg(v) s, candlestick_agg(at, v, 1) c
            FROM {points(*values)}) s""", f"SELECT avg(v), var_pop(v), max(v), min(v) FROM {points(*values)}")
    for value in ("NaN", "Infinity"):
        assert ok(db, f"SELECT average({AGGREGATES['linear']}), delta(counter_agg(at, v)) FROM {points(5, value, 2)}") == [(value, value)]
    assert cells(db, "SELECT vwap(candlestick(now(), 1, 9, 1, 2, 5)), candlestick(now(), NULL, 9, 1, 2, 5)") == [4, None]
    for call, sqlstate in {
        "time_weight('cubic', at, v)": "22023", "time_weight(NULL, at, v)": "22004", "counter_agg('infinity', v)": "22008",
        "time_weight(CASE series WHEN 1 THEN 'locf' ELSE 'linear' END, at, v)": "22023", "lttb(at, v, 2)": "22023", "lttb(at, v, 3 + series)": "22023",
        "counter_agg(at, v, 'empty')": "22023", f"counter_agg(at, v, tstzrange({START}, NULL, '()'))": "22023",
        "extrapolated_rate(counter_agg(at, v, '(-infinity,)'))": "22023", "stddev(stats_agg(v), 'both')": "22023",
        "integral(time_weight('locf', at, v), 'month')": "22023", f"interpolated_rate(counter_agg(at, v), {START}, '1 hour')": "22023",
        f"(SELECT rollup(locf) FROM ({BY_SERIES}) s)": "22000", "stats_agg(v)::text::candlestick": "22P02", "(stats_agg(v) || '00')::statssummary1d": "22P02",
        r"'\x017f00'::timevector": "22P02", r"'\x0202'::statssummary1d": "22P02",
    }.items():
        outcome = perform(db, f"SELECT {call} FROM samples")
        assert outcome.error and outcome.error[0] == sqlstate, (call, outcome)


def test_lttb(db):
    rows = [(float(x), float(y)) for x, y in ok(db, f"SELECT date_part('epoch', at - {START}), v + sin(w) FROM samples WHERE v + w >= 0 ORDER BY 1, 2")]
    edges = [1 + number * (len(rows) - 2) // 18 for number in range(20)]
    kept = [rows[0]]
    for start, middle, end in zip(edges, edges[1:], edges[2:], strict=False):
        (ax, ay), (cx, cy) = kept[-1], (sum(axis) / len(axis) for axis in zip(*rows[middle:end], strict=True))
        kept.append(max((abs((ax - cx) * (y - ay) - (ax - x) * (cy - ay)), (x, y)) for x, y in rows[start:middle])[1])
    assert cells(db, f"SELECT date_part('epoch', time - {START}), value FROM unnest((SELECT lttb(at, v + sin(w), 20) FROM samples))") == [
        number for point in [*kept, rows[-1]] for number in point]


@pytest.mark.slow
def test_buffer_limit(db):
    assert perform(db, "SELECT rollup(t) FROM (SELECT timevector(at, 1) t FROM samples) s, generate_series(1, 14000)").error[0] == "54000"


#: The points 3 and 1 in format version 1.
STORED = {
    "time_weight('linear', at, v)": "01000180da8ed8bab5d802000000000000084080b4d3e1bab5d802000000000000f03f0000000000003440",
    "counter_agg(at, v)": "010180da8ed8bab5d802000000000000084080b4d3e1bab5d802000000000000f03f80da8ed8bab5d802000000000000084080b4d3e1bab5d802"
                          "000000000000f03f00000000000008400101020000000000001c400000000000000c40000000000000e03f0000000000000000000000000000c0"
                          "3f0200000000000024400000000000001440000000000000494000000000000000000000000000889340000000000000144000",
    "stats_agg(v)": "01020200000000000010400000000000000040000000000000004000000000000000000000000000000040",
    "stats_agg(v, 2 * v)": "01030200000000000010400000000000000040000000000000004000000000000000000000000000000040020000000000002040000000000000"
                           "10400000000000002040000000000000000000000000000040400000000000001040",
    "candlestick_agg(at, v, 1)": "010480da8ed8bab5d802000000000000084080da8ed8bab5d802000000000000084080b4d3e1bab5d802000000000000f03f80b4d3e1bab5d802"
                                 "000000000000f03f0100000000000000400000000000001040",
    "timevector(at, v)": "017f80d681d5d5b002000000000000000840006d1ad6d5b00200000000000000f03f",
}


def test_stored_formats(db):
    for call, digits in STORED.items():
        assert ok(db, f"SET bytea_output = escape; SELECT {call} FROM {points(3, 1)}") == [("\\x" + digits,)], call
    ok(db, f"CREATE TABLE stored AS SELECT {SUMMARIES}, timevector(at, v) FROM samples; CREATE TABLE copied (LIKE stored) USING columnar")
    data = io.BytesIO()
    db.cursor().copy_expert("COPY stored TO STDOUT BINARY", data)
    db.cursor().copy_expert("COPY copied FROM STDIN BINARY", io.BytesIO(data.getvalue()))
    assert ok(db, "TABLE copied") == ok(db, "TABLE stored")
    assert ok(db, "SELECT (unnest(timevector)).* FROM stored") == ok(db, "SELECT at, v FROM samples WHERE v IS NOT NULL")
    with pytest.raises(psycopg2.DataError, match="summary of another type"):
        db.cursor().copy_expert("COPY copied (locf, linear, counter, two, one, candle, timevector) FROM STDIN BINARY", io.BytesIO(data.getvalue()))


def check_continuous_aggregates(session):
    ok(session, f"CREATE MATERIALIZED VIEW hourly WITH (timescaledb.continuous) AS {HOURLY}")
    ok(session, f"""CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS
        SELECT time_bucket('1 day', hour), series, {ROLLUPS} FROM hourly GROUP BY 1, 2""")
    ok(session, f"INSERT INTO samples VALUES ({START} + '90 min', 1, 1, 99, 1)")
    check(session, f"SELECT series, {ROLLUPS} FROM daily GROUP BY 1")


@pytest.mark.slow
def test_continuous_aggregates_and_dump(server, database, db):
    ok(db, "CREATE EXTENSION timescaledb_toolkit; SELECT create_hypertable('samples', 'at', interval '7 days', migrate_data => true)")
    check_continuous_aggregates(db)
    ok(db, "CALL refresh_continuous_aggregate('hourly', NULL, NULL)")
    ok(db, "CREATE VIEW report AS SELECT *, one -> stddev('pop') AS spread FROM hourly ORDER BY hour, series")
    server.create_database("restored_summaries", extension=False)
    try:
        server.psql(server.run("pg_dump", "-d", server.dsn(database)).stdout, database="restored_summaries")
        assert server.query("TABLE report", database="restored_summaries") == server.query("TABLE report", database=database)
    finally:
        server.query("DROP DATABASE restored_summaries WITH (FORCE)")


@pytest.mark.slow
def test_shards_overlap_in_time(cluster):
    with closing(cluster.connect(1, options=PATH)) as session:
        ok(session, f"{TABLE}; SELECT create_hypertable('samples', 'at', interval '7 days')")
        try:
            ok(session, "SELECT create_distributed_table('samples', 'source', 3)")
            ok(session, f"{FILL}; ANALYZE samples")
            assert "partial aggregation" in plan(session, BY_SERIES)
            check(session, BY_SERIES)
            ok(session, "CREATE EXTENSION timescaledb_toolkit")
            for query in ("SELECT lttb(at, v, 9), hyperloglog(64, v) -> distinct_count() FROM {}",
                          "SELECT counter_agg(at, v) -> delta(), timevector(at, v) -> toolkit_experimental.mul(2) -> sum() FROM {} "
                          "GROUP BY source ORDER BY source"):
                assert ok(session, query.format("samples")) == ok(session, "WITH gathered AS MATERIALIZED (TABLE samples) " + query.format("gathered"))
            check_continuous_aggregates(session)
        finally:
            ok(session, "DROP TABLE samples CASCADE")
            ok(session, "DROP EXTENSION IF EXISTS timescaledb_toolkit")


def test_alias(db):
    ok(db, "CREATE EXTENSION timescaledb_toolkit; SET ROLE pg_signal_backend; SET search_path = public")
    check(db, BY_SERIES)
    ok(db, "SET search_path = public, toolkit_experimental, orochi")
    series = "timevector(at, v ORDER BY v)"
    for expression, expected in {
        f"{series} -> sort() -> delta() -> abs() -> sum()": [9], f"{series} -> delta() -> delta() -> delta() -> num_vals()": [0],
        f"({series} -> add(1) -> power(2) -> mod(10) -> unnest()).value": [4, 5, 4], f"{series} -> time_weight('locf') -> average()": [5],
        f"({series} -> fill_to('10 s', 'linear') -> unnest()).value": [7, 4, 1, 4],
        f"({series} -> fill_to('8 s', 'nearest') -> unnest()).value": [7, 7, 1, 1, 4, 4],
        "stats_agg(v)::statssummary1d -> variance(), stats_agg(v) -> variance('pop')": [9, 6],
        "percentile_agg(v) -> approx_percentile(0.5), min_val(tdigest(50, v)), max_val(tdigest(v))": [4, 1, 7],
        "num_vals(percentile_agg(percentile_agg(v)) OVER ())": [3],
        "unnest(approx_percentile_array('{1,0}', percentile_agg(v)))": [7, 1],
        "distinct_count(approx_count_distinct(v)), distinct_count(hyperloglog(1000, v::text)), stderror(hyperloglog(1000, v))": [3, 3, 0.0325],
        "extrapolated_delta(counter_agg(at, v, time_bucket_range('50 s', at))) * 3": [20],
    }.items():
        assert cells(db, f"SELECT {expression} FROM {points(7, 'NULL', 1, 4)}") == pytest.approx(expected), expression
    for expression in (f"{series} -> fill_to('0', 'locf')", f"{series} -> fill_to('1 h', 'cubic')", "hyperloglog(-1, v)", "tdigest(1, v)"):
        assert perform(db, f"SELECT {expression} FROM samples").error[0] == "22023", expression
    ok(db, "RESET ROLE; DROP EXTENSION timescaledb_toolkit")
    check(db, BY_SERIES)
