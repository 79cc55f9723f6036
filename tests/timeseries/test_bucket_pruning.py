"""Predicates on time_bucket prune chunks, and select the same rows as on a plain table."""

import itertools

import pytest

from harness import settings, vectorized
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

HOURS = "timestamp '2024-10-01' + g * interval '5 hours'"
TIMES = ("timestamptz '2024-10-27 00:00+02'", "timestamp '2024-11-01'", "date '2024-10-28'", "timestamptz '2024-11-01 00:00+00'", "timestamptz 'infinity'",
         "timestamptz '294276-12-31 00:00+00'", "date '-infinity'", "NULL::date")
WIDTHS = ("'1 day', t", "'1 week', t, interval '1 day'", "'1 month', t", "'1 month', t, interval '-4 days'")
#: For each type: the values, the chunk interval, arguments of time_bucket, and bounds.
CASES = {
    "timestamptz": (HOURS, "interval '10 days'", (*WIDTHS, "'1 day', t, 'Europe/Berlin'", "'1 month', t, 'Asia/Tokyo', '2020-01-27', '7 hours'"), TIMES),
    "timestamp": (HOURS, "interval '10 days'", WIDTHS, TIMES),
    "date": (HOURS, "interval '10 days'", WIDTHS, TIMES),
    "int2": ("g - 100", "50", ("10::int2, t", "7::int2, t, 3::int2"), ("10", "-11", "32767::int2", "-99999", "9223372036854775807")),
}


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database, options={"search_path": "public,orochi", "timezone": "America/New_York", "jit": "off"})
    yield session
    session.close()


def create(db, kind, value, interval):
    ok(db, f"""CREATE TABLE plain AS SELECT ({value})::{kind} AS t FROM generate_series(0, 299) g; CREATE TABLE hyper (LIKE plain);
        SELECT create_hypertable('hyper', 't', {interval}); INSERT INTO hyper TABLE plain""")
    ok(db, "SELECT compress_chunk(c) FROM show_chunks('hyper') WITH ORDINALITY s (c, n) WHERE n % 2 = 0")


def scanned(db, query):
    return len({node["Relation Name"] for node in vectorized.nodes(db, query) if "Relation Name" in node} - {"hyper"})


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", CASES)
def test_same_rows(db, kind):
    value, interval, buckets, bounds = CASES[kind]
    create(db, kind, value, interval)
    for bucket in buckets:
        assert scanned(db, f"SELECT FROM hyper WHERE time_bucket({bucket}) = {bounds[0]}") < scanned(db, "TABLE hyper"), bucket
        for bound, operator in itertools.product(bounds, ("<", "<=", "=", ">=", ">")):
            for condition in (f"time_bucket({bucket}) {operator} {bound}", f"(SELECT {bound}) {operator} time_bucket({bucket})"):
                assert ok(db, f"SELECT count(*) FROM hyper WHERE {condition}") == ok(db, f"SELECT count(*) FROM plain WHERE {condition}"), condition


def test_views_parameters_and_writes(db):
    create(db, "timestamptz", "timestamptz '2024-10-01 00:00+00' + g * interval '1 hour'", "interval '1 day'")
    ok(db, """CREATE VIEW daily AS SELECT time_bucket('1 day', t) AS day, count(*) FROM hyper GROUP BY 1; SET timezone = 'UTC';
        SET plan_cache_mode = force_generic_plan; PREPARE p (timestamptz) AS SELECT * FROM daily WHERE day = $1""")
    assert scanned(db, "SELECT * FROM daily WHERE day > '2024-10-03' AND day < '2024-10-06'") == 2
    assert scanned(db, "EXECUTE p ('2024-10-03')") == 2
    assert scanned(db, "DELETE FROM hyper WHERE time_bucket('1 day', t) = '2024-10-03'") == 1
    assert scanned(db, "SELECT FROM (VALUES (1), (2)) v LEFT JOIN hyper ON time_bucket('1 day', t) = '2024-10-03'") == 1
    # Pruned at plan time, not when execution starts.
    assert "One-Time Filter: false" in str(ok(db, "EXPLAIN SELECT * FROM daily WHERE day > now() - interval '1 day'"))
