"""Accuracy of sketches for every kind of value, sketches stored by 0.2.0-dev, and the vectorized and distributed aggregates."""

import json
from pathlib import Path

import pytest

from harness import settings, vectorized
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

ROWS = settings.size(20_000, 400_000)
#: Written by 0.2.0-dev. "kept" and "revised" map an expression to its sketch for g from 1 to 5.
VERSION_1 = json.loads((Path(__file__).parent / "version_1.json").read_text(encoding="utf-8"))
PACKED = "((g / 128)::bigint << 32) + g % 128"
AMOUNT = "(g / 8 + 1) * (g % 2 * 2 - 1) * 10000::numeric ^ (g / 2 % 4 - 2)"
INSTANT = f"timestamp '2000-01-01' + ({PACKED}) * interval '1 microsecond'"
PARALLEL = {"max_parallel_workers_per_gather": 2, "parallel_setup_cost": 0, "parallel_tuple_cost": 0, "min_parallel_table_scan_size": 0}


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database, options={"search_path": "public,orochi", "jit": "off"})
    ok(session, "CREATE TYPE pair AS (a int, b bigint); CREATE TYPE pairs AS (a pair, b pair); CREATE TYPE mood AS ENUM ('sad', 'glad')")
    yield session
    session.close()


@pytest.mark.slow
def test_distinct_values_have_distinct_hashes(db):
    for value in (PACKED, AMOUNT, INSTANT, f"({PACKED}) * interval '1 microsecond'", f"'0/0'::pg_lsn + ({PACKED})", f"ARRAY[{PACKED}]",
                  f"(1, {PACKED})::pair", "((0, g / 128), (g % 128, 0))::pairs", "(g / 128, g % 128)", f"numrange({AMOUNT}, NULL)",
                  f"int8multirange(int8range({PACKED}, NULL))", f"jsonb_build_object('a', {AMOUNT})", "g::float8", "md5(g::text)::uuid"):
        (estimate, exact), = ok(db, f"SELECT approx_count_distinct({value}), count(DISTINCT {value}) FROM generate_series(1, {ROWS}) g")
        assert int(estimate) == pytest.approx(int(exact), rel=0.035), value


def test_equal_values_count_once(db):
    for kind, values in {"numeric": "1.5, 1.50, -1.5, 15000, 0, 0.0, NaN, Infinity, -Infinity, 1e300, -1e300, 1.5" + "0" * 70,
                         "float8": "0, -0, NaN, -NaN", "interval": "1 month, 30 days, 720 hours, 1 day", "jsonb": "1.5, 1.50, [1.5], -1.5",
                         "timetz": "10:00+01, 09:00+00, 10:00+01"}.items():
        (estimate, exact), = ok(db, f"SELECT approx_count_distinct(x), count(DISTINCT x) FROM unnest('{{{values}}}'::{kind}[]) x")
        assert estimate == exact, kind
    assert ok(db, "SELECT hyperloglog_agg(-7::int2)") == ok(db, "SELECT hyperloglog_agg(-7::int8)")


@pytest.mark.parametrize("kind", ["kept", "revised"])
def test_merging_with_version_1(db, kind):
    """Either a value counts once, or there is one warning."""
    for value, stored in VERSION_1[kind].items():
        assert ok(db, f"SELECT distinct_count(rollup('{stored}'::hyperloglog)) FROM generate_series(1, 2)") == [("5",)] and not db.notices
        for old in (f"'{stored}'::hyperloglog", f"rollup('{stored}'::hyperloglog)"):
            counts = ok(db, f"""SELECT distinct_count(rollup(s)) FROM generate_series(1, 2) k,
                (SELECT {old} UNION ALL SELECT hyperloglog_agg({value}) FROM generate_series(1, 5) g) u (s) GROUP BY k""")
            assert (counts, len(db.notices)) == (([("5",)] * 2, 0) if kind == "kept" else ([("10",)] * 2, 1)), value
    ok(db, "SELECT rollup(s) FROM (SELECT hyperloglog_agg(1) UNION ALL SELECT hyperloglog_agg(1e12::bigint)) u (s)")
    assert not db.notices


def test_digests_of_different_sizes(db):
    for order in ("size", "size DESC"):
        (merged,), = ok(db, f"""SELECT rollup(d ORDER BY {order}) FROM
            (SELECT size, tdigest_agg(g, size) d FROM generate_series(1, 1000) g, unnest('{{10,20}}'::int[]) size GROUP BY 1) u""")
        for digest in (merged, VERSION_1["mixed sizes"]):
            assert ok(db, f"SELECT num_vals(d), round(approx_percentile(0.5, d) / 100) FROM CAST('{digest}' AS tdigest) d") == [("2000", "5")]
            assert ok(db, "SELECT num_vals(%s)", (digest,)) == [("2000",)]


def test_few_distinct_values_are_exact(db):
    fractions = "ARRAY[0, 0.01, 0.25, 0.333, 0.5, 0.75, 0.999, 1]"
    for value, rows in (("g * g * g", 1), ("g * g * g", 5), ("exp(g / 9.0)", 200), ("1 + g % 3", 9000), ("g * g % 199 - 50", 9000)):
        ok(db, f"DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT g, ({value})::float8 x FROM generate_series(1, {rows}) g")
        assert ok(db, f"SELECT approx_percentile(x, {fractions}) FROM t") == ok(db, f"SELECT percentile_cont({fractions}) WITHIN GROUP (ORDER BY x) FROM t")
        assert not ok(db, f"""SELECT v FROM (SELECT rollup(d) FROM (SELECT tdigest_agg(x) d FROM t GROUP BY g % 7) u) r (d),
            unnest('{{-Infinity,-60,1,2,2.5,3,8,125,1e99,Infinity}}'::float8[]) v
            WHERE approx_percentile_rank(v, d) <> (SELECT count(*) FROM t WHERE x < v) / {rows}::float8"""), value


@pytest.mark.slow
def test_rank_error(db):
    """Skewed, sorted and extreme values, and a frequent value among many others."""
    ok(db, "SELECT setseed(0.5)")
    for value in ("random()", "exp(20 * random())", "g", "-g", "greatest(random() - 0.7, 0)", "(random() - 0.5) * 1.7e308 * 2"):
        ok(db, f"DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT g, ({value})::float8 x FROM generate_series(1, {ROWS}) g")
        for parts in (1, 50):
            assert not ok(db, f"""WITH p AS MATERIALIZED (SELECT f, approx_percentile(f, d) v FROM unnest('{{0.001,0.1,0.5,0.69,0.9,0.999}}'::float8[]) f,
                    (SELECT rollup(d) FROM (SELECT tdigest_agg(x) d FROM t GROUP BY g % {parts}) u) r (d))
                SELECT f FROM p, t GROUP BY f HAVING f NOT BETWEEN avg((x < v)::int) - 0.005 AND avg((x <= v)::int) + 0.005"""), value


TABLE = f"""SELECT g, g % 150 AS many, g / 2000 AS run, NULLIF(g % 97, 3)::int2 - 50::int2 AS small, {PACKED} AS packed, (g - 999) / 8.0 AS amount,
    {INSTANT} AS at, g / 7::float8 AS f, md5(g::text) AS t, 'tag ' || NULLIF(g % 9, 0) AS tag, md5(g::text)::uuid AS u, g % 2 = 0 AS b, ARRAY[g % 50] AS a
    FROM generate_series(1, {ROWS // 4}) g"""
HASHED = ("small", "packed", "amount", "at", "f", "t", "tag", "u", "b", "a", "5", "'x'::text", "NULL::int", "g, 6")
#: Their results do not depend on the order of rows.
CALLS = ", ".join([*(f"md5(hyperloglog_agg({value})::text)" for value in HASHED),
                   "approx_count_distinct(g) FILTER (WHERE run = 1), approx_median(small), approx_percentile(small, 0.9) FILTER (WHERE b)",
                   "approx_percentile(small, ARRAY[0.1, 1]), num_vals(tdigest_agg(f, 20)), mean(tdigest_agg(small)), count(*)"])
CLAUSES = ("", "WHERE f < 0", "GROUP BY run ORDER BY run", "WHERE g % 3 > 0 GROUP BY many ORDER BY many", "GROUP BY ROLLUP (b) ORDER BY b")


@pytest.mark.slow
def test_vectorized(db):
    ok(db, f"CREATE TABLE h AS {TABLE}; CREATE TABLE v USING columnar AS TABLE h; ALTER TABLE v SET (parallel_workers = 2); ANALYZE h, v")
    expected = {clause: ok(db, f"SELECT {CALLS} FROM h {clause}") for clause in CLAUSES}
    for options in ({"max_parallel_workers_per_gather": 0}, {"work_mem": 256}, PARALLEL):
        vectorized.configure(db, options)
        for clause, rows in expected.items():
            query = f"SELECT {CALLS} FROM v {clause}"
            assert "(VectorAggregate)" in str(ok(db, f"EXPLAIN {query}")) and ok(db, query) == rows, (options, clause)
    for call in ("approx_percentile(f, 2)", "hyperloglog_agg(g, 3)", "tdigest_agg(f, NULL)", "approx_count_distinct(point(g, g))",
                 "approx_median(DISTINCT run)"):
        assert perform(db, f"SELECT {call} FROM v") == perform(db, f"SELECT {call} FROM h")


def test_distributed(cluster):
    """Nodes build sketches with plain aggregate calls, which they can vectorize."""
    db = cluster.connect(1, options={"search_path": "public,orochi"})
    ok(db, f"CREATE TEMP TABLE h AS {TABLE}; CREATE TABLE sketched USING columnar AS TABLE h")
    try:
        ok(db, "SELECT create_distributed_table('sketched', 'g', 3); ANALYZE sketched")
        assert "tdigest_send" in str(ok(db, f"EXPLAIN VERBOSE SELECT {CALLS} FROM sketched"))
        for clause in CLAUSES[:3]:
            assert ok(db, f"SELECT {CALLS} FROM sketched {clause}") == ok(db, f"SELECT {CALLS} FROM h {clause}"), clause
    finally:
        ok(db, "DROP TABLE sketched")
        db.close()
