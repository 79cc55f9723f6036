"""A single random() runs on batches, with one draw per row and in row order."""

import pytest

from harness import settings
from harness.differential import make_twins
from harness.session import ok
from harness.vectorized import nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

ROWS = "SELECT i AS id, i % 10 AS k, 'text ' || i % 3 AS t FROM generate_series(1, 20000) i"


def check_same_draws(session, sql):
    """Both tables have their rows in the same order, so a seed gives them the same draws."""
    results = []
    for table in "hv":
        ok(session, "SELECT setseed(0.25)")
        results.append((ok(session, sql.replace("$t", table)), ok(session, "SELECT random()")))
    assert results[0] == results[1], sql


def is_vectorized(session, sql):
    sql = sql.replace("$t", "v")
    is_planned = any(node.get("Custom Plan Provider") in ("VectorAggregate", "VectorTopN") for node in nodes(session, sql))
    return is_planned and "Not Vectorized" not in str(ok(session, f"EXPLAIN VERBOSE {sql}"))


def test_one_call(session):
    make_twins(session, ROWS)
    conditions = ["random() < 0.1", "k < 5 AND random() < 0.1", "k = 1 OR random() < 0.1", "k > random() * 10", "t || (random() < 0.5) LIKE '%1t%'",
                  "floor(random() * 4)::numeric IN (1, 2)", "CASE (random() * 3)::int WHEN 0 THEN k > 1 WHEN 1 THEN k > 5 END",
                  "nullif((random() * 3)::int, 1) > 0", "((random() * 3)::int, k) < (1, 5)", "k = ANY (ARRAY[1, (random() * 9)::int])",
                  "(ARRAY[1, 2, k])[(random() * 3)::int] > 1", "greatest(random(), k / 10.0) < 0.5", "(ARRAY[k, 1, 2])[1:(random() * 3)::int] @> '{1}'"]
    if session.server_version >= 170000:
        conditions += ["random(1, 10) = k", "random_normal() > 1"]
    for sql in [f"SELECT count(*), sum(id) FROM $t WHERE {condition}" for condition in conditions] + [
            "SELECT id, t FROM $t ORDER BY random() LIMIT 7", "SELECT id, random() FROM $t WHERE k = 3 ORDER BY 2 DESC LIMIT 7",
            "SELECT id FROM $t ORDER BY k, random() LIMIT 7", "SELECT id FROM $t ORDER BY -ln(1 - random()) / (k + 1) LIMIT 7",
            "SELECT DISTINCT ON (k) k, id FROM $t ORDER BY k, random()", "SELECT DISTINCT ON (k) k, t FROM $t WHERE random() < 0.1 ORDER BY k, id",
            "SELECT count(*) FILTER (WHERE r < 0.5), count(DISTINCT r) FROM (SELECT random() AS r FROM $t) s"]:
        assert is_vectorized(session, sql), sql
        check_same_draws(session, sql)


def test_row_order_is_kept(session):
    make_twins(session, ROWS)
    ok(session, "CREATE FUNCTION draw() RETURNS float8 LANGUAGE plpgsql AS 'BEGIN RETURN random(); END'")
    for condition in ("random() < random()", "random() < 0.5 AND random() < 0.5", "draw() < 0.1", "random() < draw()"):
        sql = f"SELECT count(*), sum(id) FROM $t WHERE {condition}"
        assert not is_vectorized(session, sql), sql
        check_same_draws(session, sql)
    # A scan that returns rows checks its vectorized filters twice.
    check_same_draws(session, "SELECT id FROM $t WHERE random() < 0.01")
    check_same_draws(session, "SELECT random() a, random() b FROM $t ORDER BY a, b LIMIT 3")
