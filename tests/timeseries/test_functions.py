"""Functions for time series: beside PostgreSQL's own where there are such, on heaps and columnar tables, with and without workers."""

import pytest

from harness.session import ok, perform


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    session = server.connect(database)
    ok(session, "SET search_path = public, orochi; SET timezone = 'Europe/Berlin'")
    yield session
    session.close()


@pytest.mark.slow(keep=4)
@pytest.mark.parametrize("call, expected", [
    ("INTERVAL '5 minutes', TIMESTAMPTZ '2024-03-31 03:07:09+02'", "2024-03-31 03:05:00+02"),
    ("INTERVAL '1 week', TIMESTAMP '2024-02-29 13:00'", "2024-02-26 00:00:00"),
    ("INTERVAL '1 day', TIMESTAMPTZ '2024-07-01 01:00+02'", "2024-06-30 02:00:00+02"),
    ("INTERVAL '1 day', TIMESTAMPTZ '2024-07-01 01:00+02', 'Europe/Berlin'", "2024-07-01 00:00:00+02"),
    ("INTERVAL '1 month', TIMESTAMPTZ '2024-07-01 01:00+02', timezone => 'Europe/Berlin'", "2024-07-01 00:00:00+02"),
    ("INTERVAL '1 month', TIMESTAMPTZ '2024-07-01 01:00+02'", "2024-06-01 02:00:00+02"),
    ("INTERVAL '3 months', DATE '2024-05-20'", "2024-04-01"),
    ("INTERVAL '1 year', TIMESTAMP '1999-12-31 23:59:59.999999'", "1999-01-01 00:00:00"),
    ("INTERVAL '2 weeks', DATE '2024-05-20', DATE '2024-05-08'", "2024-05-08"),
    ("INTERVAL '1 month', TIMESTAMP '2024-05-14', TIMESTAMP '2000-01-15'", "2024-04-15 00:00:00"),
    ("INTERVAL '1 hour', TIMESTAMP '2024-05-14 10:14', \"offset\" => INTERVAL '15 minutes'", "2024-05-14 09:15:00"),
    ("INTERVAL '1 day', TIMESTAMPTZ '2024-07-01 01:00+02', 'UTC', \"offset\" => INTERVAL '6 hours'", "2024-06-30 08:00:00+02"),
    ("10, 27", "20"), ("10, -1", "-10"), ("10::smallint, 27::smallint, 5::smallint", "25"), ("10::bigint, 9223372036854775807", "9223372036854775800"),
    ("INTERVAL '1 hour', NULL::timestamptz", None), ("NULL::interval, now()", None), ("INTERVAL '1 month', 'infinity'::timestamp", "infinity"),
])
def test_time_bucket(db, call, expected):
    """The beginning of the bucket, which is counted from a Monday, or from January 2000."""
    assert ok(db, f"SELECT time_bucket({call})") == [(expected,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("call, code", [
    ("INTERVAL '1 month 1 day', now()", "22023"), ("INTERVAL '-1 month', now()", "22023"), ("INTERVAL '0', now()", "22008"), ("0, 5", "22023"),
    ("10::smallint, (-32768)::smallint", "22023"),
])
def test_time_bucket_refuses(db, call, code):
    """Widths that are none."""
    outcome = perform(db, f"SELECT time_bucket({call})")
    assert outcome.error and outcome.error[0] in (code, "22023"), outcome


def test_time_bucket_is_date_bin(db):
    """The planner is left with PostgreSQL's function, which an index can have."""
    ok(db, "CREATE TABLE m (time timestamptz)")
    plan = str(ok(db, "EXPLAIN (VERBOSE, COSTS OFF) SELECT time_bucket('1 hour', time) FROM m"))
    assert "date_bin" in plan and "time_bucket" not in plan, plan
    ok(db, "CREATE INDEX ON m (time_bucket(INTERVAL '1 hour', time))")


#: Groups by bucket, beside the same without functions of ours. {} is the table.
QUERIES = {
    "SELECT time_bucket('17 minutes', time) AS b, count(*), first(v, time), last(v, time), first(t, time), last(n, time) FROM {} GROUP BY 1 ORDER BY 1":
    """SELECT date_bin('17 minutes', time, '2000-01-03 00:00+00') AS b, count(*), (array_agg(v ORDER BY time))[1], (array_agg(v ORDER BY time DESC))[1],
        (array_agg(t ORDER BY time))[1], (array_agg(n ORDER BY time DESC))[1] FROM {} WHERE time IS NOT NULL GROUP BY 1
        UNION ALL SELECT NULL, 1, NULL, NULL, NULL, NULL ORDER BY 1""",
    "SELECT time_bucket('1 month', time) AS b, last(time, n::text COLLATE \"C\") FROM {} WHERE time > '1990-01-01' GROUP BY 1 ORDER BY 1":
    """SELECT date_trunc('month', time, 'UTC') AS b, (array_agg(time ORDER BY n::text COLLATE "C" DESC))[1] FROM {}
        WHERE time > '1990-01-01' GROUP BY 1 ORDER BY 1""",
    "SELECT histogram(v, 100, 900, 7) FROM {}":
    """SELECT array_agg(c ORDER BY b) FROM (SELECT b, count(v)::int AS c FROM generate_series(0, 8) b LEFT JOIN {} ON width_bucket(v, 100, 900, 7) = b GROUP BY b) x""",
    "SELECT first(v, time), last(v, time), last(t, time) FROM {} WHERE false": "SELECT NULL::float8, NULL::float8, NULL::text FROM {} LIMIT 1",
}


@pytest.mark.slow(unless="^0$")
@pytest.mark.parametrize("workers", [0, 2])
def test_aggregates(db, workers):
    """The same rows as by PostgreSQL's functions, NULLs and times before 2000 included."""
    ok(db, """CREATE TABLE h (time timestamptz, v float8, t text, n numeric); CREATE TABLE c (LIKE h) USING columnar;
        INSERT INTO h SELECT timestamptz '1999-12-25 00:00+00' + (i * 7919 % 40000) * interval '61 seconds', CASE WHEN i % 13 > 0 THEN i * 31 % 1009 END,
            repeat(chr(97 + i % 26), i % 50), i / 7.0 FROM generate_series(0, 39999) i;
        INSERT INTO h VALUES (NULL, -5, 'no time', 1); INSERT INTO c TABLE h""")
    ok(db, "CALL columnar_compact('c')")
    ok(db, "ANALYZE h; ANALYZE c")
    ok(db, f"""SET max_parallel_workers_per_gather = {workers}; SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0""")
    for ours, plain in QUERIES.items():
        expected = ok(db, plain.format("h"))
        for table in "hc":
            assert ok(db, ours.format(table)) == expected, (table, ours)
    if workers:
        assert "Partial" in str(ok(db, "EXPLAIN SELECT last(v, time), histogram(v, 0, 1, 2) FROM h"))


def test_last_refuses(db):
    """Ranges that are none, and keys without an order."""
    for call, code in [("last(1, point '(1,1)')", "22023"), ("histogram(1, 5, 5, 1)", "22023"), ("histogram(1, 0, i, 3)", "22023")]:
        outcome = perform(db, f"SELECT {call} FROM generate_series(0, 3) i")
        assert outcome.error and outcome.error[0] == code, (call, outcome)


def test_sizes(db):
    """Sums over chunks."""
    ok(db, "CREATE TABLE m (time int PRIMARY KEY, v text); SELECT orochi.create_hypertable('m', 'time', 100)")
    assert ok(db, "SELECT hypertable_size('m'), approximate_row_count('m')") == [("0", "0")]
    ok(db, "INSERT INTO m SELECT i, repeat('x', 100) FROM generate_series(0, 999) i; ANALYZE m")
    assert ok(db, "SELECT approximate_row_count('m')") == [("1000",)]
    expected = ok(db, "SELECT sum(pg_total_relation_size(chunk)) FROM orochi.chunks")
    assert ok(db, "SELECT hypertable_size('m')") == expected
    assert ok(db, "SELECT table_bytes + index_bytes + toast_bytes FROM hypertable_detailed_size('m')") == expected
    assert ok(db, "SELECT count(*) FROM chunks_detailed_size('m') WHERE table_bytes > 0 AND index_bytes > 0") == [("10",)]
