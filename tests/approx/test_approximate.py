"""Approximate aggregates beside exact ones: plain, parallel, over stored sketches, for values of every kind."""

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
ROWS = settings.size(100_000, 5_000_000)
PARALLEL = {"max_parallel_workers_per_gather": "2", "parallel_setup_cost": "0", "parallel_tuple_cost": "0", "min_parallel_table_scan_size": "0"}
STORAGE = pytest.mark.parametrize("method", ["heap", "columnar"])


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database)
    ok(session, "SET search_path = public, orochi")
    ok(session, "CREATE TYPE size AS ENUM ('small', 'large', 'larger')")
    for method in ("heap", "columnar"):
        ok(session, f"""CREATE TABLE {method} USING {method} AS SELECT g AS k, g % 1000 AS few, g::bigint * 7919 % 100003 / 7.0 AS f, md5(g::text) AS t,
            (g % 50 / 3.0)::numeric(9, 2) AS n, (ARRAY['small', 'large', 'larger']::size[])[g % 3 + 1] AS e, CASE WHEN g % 10 > 0 THEN g % 77 END AS o
            FROM generate_series(1, {ROWS}) g""")
        ok(session, f"ANALYZE {method}")
    yield session
    session.close()


def numbers(session, sql):
    """The only row, as floats."""
    return [None if value is None else float(value) for value in ok(session, sql)[0]]


@pytest.mark.slow(unless="^False-columnar$")
@STORAGE
@pytest.mark.parametrize("parallel", [False, True])
def test_beside_exact(db, method, parallel):
    for key, value in (PARALLEL if parallel else {"max_parallel_workers_per_gather": "0"}).items():
        ok(db, f"SET {key} = {value}")
    ok(db, f"ALTER TABLE {method} SET (parallel_workers = 2)")
    query = f"SELECT approx_count_distinct(k), approx_count_distinct(t), approx_count_distinct(f), approx_median(f) FROM {method}"
    plan = "\n".join(line for line, in ok(db, f"EXPLAIN {query}"))
    assert ("Partial" in plan or "Gather" in plan) == parallel, plan
    found = numbers(db, query)
    exact = numbers(db, f"SELECT count(DISTINCT k), count(DISTINCT t), count(DISTINCT f), percentile_cont(0.5) WITHIN GROUP (ORDER BY f) FROM {method}")
    for got, wanted in zip(found, exact, strict=True):
        assert abs(got - wanted) <= 0.03 * wanted, (found, exact)
    few = "few), {0}(n), {0}(e), {0}(o"
    assert numbers(db, f"SELECT {few.format('approx_count_distinct').join(['approx_count_distinct(', ')'])} FROM {method}") == [1000, 50, 3, 77]
    spread = 100003 / 7.0
    exact = ok(db, f"SELECT unnest(percentile_cont(ARRAY[0, 0.01, 0.5, 0.999, 1]) WITHIN GROUP (ORDER BY f)) FROM {method}")
    found = ok(db, f"SELECT unnest(approx_percentile(f, ARRAY[0, 0.01, 0.5, 0.999, 1])) FROM {method}")
    assert all(abs(float(a) - float(b)) < 0.01 * spread for (a,), (b,) in zip(exact, found, strict=True)), (exact, found)


@pytest.mark.slow
@STORAGE
def test_groups_and_stored_sketches(db, method):
    """Sketches of parts are stored, dumped as text, and merged into what the whole gives."""
    ok(db, f"""CREATE TABLE daily AS SELECT few % 10 AS day, hyperloglog_agg(t) AS people, tdigest_agg(f) AS times FROM {method} GROUP BY 1""")
    ok(db, "CREATE TABLE copy (day int, people hyperloglog, times tdigest)")
    ok(db, "INSERT INTO copy SELECT day, people::text::hyperloglog, times::text::tdigest FROM daily")
    assert ok(db, "SELECT distinct_count(rollup(people)) FROM copy") == ok(db, f"SELECT approx_count_distinct(t) FROM {method}")
    merged, exact = numbers(db, f"""SELECT approx_percentile(0.9, rollup(times)),
        (SELECT percentile_cont(0.9) WITHIN GROUP (ORDER BY f) FROM {method}) FROM copy""")
    assert abs(merged - exact) < 0.01 * exact
    assert numbers(db, "SELECT num_vals(rollup(times)) FROM copy") == [ROWS]
    mean, average, rank = numbers(db, f"""SELECT mean(rollup(times)), (SELECT avg(f) FROM {method}), approx_percentile_rank({exact}, rollup(times))
        FROM copy""")
    assert abs(mean - average) < 1e-6 * average and abs(rank - 0.9) < 0.01


@pytest.mark.slow
def test_samples(db):
    """Each row has the same chance, whoever reads it; NULLs are rows, too."""
    for key, value in PARALLEL.items():
        ok(db, f"SET {key} = {value}")
    ok(db, "ALTER TABLE heap SET (parallel_workers = 2)")
    assert ok(db, "SELECT cardinality(reservoir_sample(k, 100)), cardinality(reservoir_sample(t, 5)) FROM heap") == [("100", "5")]
    assert ok(db, "SELECT count(DISTINCT s) FROM (SELECT unnest(reservoir_sample(k, 2000)) s FROM heap) u") == [("2000",)]
    average, = numbers(db, "SELECT avg(s) FROM (SELECT unnest(reservoir_sample(k, 5000)) s FROM heap) u")
    assert abs(average / ROWS - 0.5) < 0.05
    nulls, = numbers(db, "SELECT count(*) FILTER (WHERE s IS NULL) FROM (SELECT unnest(reservoir_sample(o, 5000)) s FROM heap) u")
    assert 350 < nulls < 650
    assert ok(db, "SELECT reservoir_sample(x, 3) FROM (VALUES ('a'), ('a')) v (x)") == [("{a,a}",)]


@pytest.mark.slow
def test_nothing_to_aggregate(db):
    ok(db, "CREATE TABLE empty (k int, f float8)")
    ok(db, "INSERT INTO empty VALUES (NULL, NULL)")
    for condition in ("", " WHERE false"):
        assert ok(db, f"""SELECT approx_count_distinct(k), approx_median(f), approx_percentile(f, 0.5), approx_percentile(f, ARRAY[0.1]),
            hyperloglog_agg(k), tdigest_agg(f), distinct_count(NULL), approx_percentile(0.5, NULL::tdigest) FROM empty{condition}""") == [
            ("0", None, None, None, None, None, None, None)]
    assert ok(db, "SELECT approx_median(f) FROM (VALUES ('Infinity'::float8), ('-Infinity'), ('NaN')) v (f)") == [("Infinity",)]


@pytest.mark.slow
@pytest.mark.parametrize("sql, state", [
    ("SELECT approx_percentile(f, 1.5) FROM heap", "22023"),
    ("SELECT approx_percentile(f, NULL::float8) FROM heap", "22023"),
    ("SELECT approx_percentile(f, ARRAY[0.5, NULL]) FROM heap", "22023"),
    ("SELECT approx_count_distinct(point(k, k)) FROM heap", "0A000"),
    ("SELECT hyperloglog_agg(k, 30) FROM heap", "22023"),
    ("SELECT tdigest_agg(f, 0) FROM heap", "22023"),
    ("SELECT reservoir_sample(k, 0) FROM heap", "22023"),
    ("SELECT rollup(h) FROM (SELECT hyperloglog_agg(k, 10) h FROM heap UNION ALL SELECT hyperloglog_agg(k, 12) FROM heap) u", "22023"),
    ("SELECT '\\x01'::hyperloglog", "22P02"), ("SELECT 'x'::tdigest", "22P02"), ("SELECT '\\x010e00ff'::hyperloglog", "22P02"),
    ("SELECT orochi_internal.hyperloglog_deserialize('\\x00', NULL)", "42883")])
def test_errors(db, sql, state):
    outcome = perform(db, sql)
    assert outcome.error is None and state == "42883" or outcome.error[0] == state, outcome
