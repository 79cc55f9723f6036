"""Joins and aggregations choose their data structures by the density and order of the keys. Each gives a heap's results."""

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, configure, nodes, together

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")

MODES = ({}, PARALLEL, SMALL)


def providers(session, sql):
    return [node.get("Custom Plan Provider") for node in nodes(session, sql.replace("$t", "v"))]


@pytest.mark.slow
@pytest.mark.parametrize("key", ["g * 3", "g * 20 - 70000", "g / 2 * 90", "g * 700", "9223372036854775807 - g * 30", "g * 30 - 9223372036854775807 - 1"])
def test_join_key_density(session, key):
    make_twins(session, f"SELECT g, CASE WHEN g % 101 <> 7 THEN {key} END AS k FROM generate_series(0::int8, 30000) g")
    ok(session, "SET enable_mergejoin = off")
    left, right = "(SELECT * FROM $t WHERE g % 5 <> 1) a", "(SELECT * FROM $t WHERE g % 7 <> 1 AND g < 29000) b"
    queries = [f"SELECT count(*), sum(a.g), sum(b.g), sum(a.g * b.g) FROM {left} {kind} JOIN {right} USING (k)" for kind in ("FULL", "INNER", "LEFT")]
    queries += [f"SELECT count(*), sum(g) FROM {left} WHERE {test} (SELECT FROM {right} WHERE b.k = a.k)" for test in ("EXISTS", "NOT EXISTS")]
    for mode in MODES:
        configure(session, mode)
        assert mode is not PARALLEL or together("VectorJoin", session, queries[0].replace("$t", "v"))
        for sql in queries:
            assert "VectorJoin" in providers(session, sql), sql
            check_same(session, sql)


@pytest.mark.slow
def test_clustered_group_keys(session):
    keys = ["g / 3", "-g / 9 * 50", "(g # 2048) / 3", "g % 15000", "nullif(g / 3, 5000)", "CASE WHEN g = 15000 THEN 2000000000 ELSE g / 2 END"]
    make_twins(session, "SELECT g FROM generate_series(0, 20000) g")
    for mode in MODES:
        configure(session, mode)
        for key in keys:
            sql = f"SELECT {key}, count(*), sum(g) FROM $t WHERE g % 53 <> 0 GROUP BY 1"
            assert "VectorAggregate" in providers(session, sql), sql
            check_same(session, sql)
        check_same(session, f"SELECT {', '.join(f'count(DISTINCT {key})' for key in keys)} FROM $t")


@pytest.mark.slow
def test_clustered_groups_are_small(session):
    make_twins(session, "SELECT g / 2 * 40 AS k, g::numeric(9, 2) AS n FROM generate_series(0, 119999) g")
    assert nodes(session, "SELECT k, sum(n) FROM v GROUP BY k", analyze=True)[0]["Peak Memory Usage"] * 1024 < 60_000 * 56


@pytest.mark.slow
def test_sums_that_outgrow_their_state(session):
    late = ["0.001", "7", "'NaN'", "1e25", "1e60", "90000000000000000.00", "NULL"]
    columns = [f"CASE WHEN g > 9000 AND g % 2 = 0 THEN {value}::numeric ELSE g * 1.25 END" for value in late]
    columns += [f"CASE WHEN g > 9000 THEN {sign}9223372036854775807 ELSE g END" for sign in "+-"]
    make_twins(session, f"SELECT g, {', '.join(f'{column} AS c{n}' for n, column in enumerate(columns))} FROM generate_series(1, 14000) g")
    sums = ", ".join(f"sum(c{n}), avg(c{n}) FILTER (WHERE g % 500 > 9), var_pop(c{n}), stddev(c{n})" for n in range(len(columns)))
    for mode in MODES:
        configure(session, mode)
        for key in ("g % 3", "g % 40", "g % 500", "g / 11"):
            sql = f"SELECT {key}, {sums} FROM $t GROUP BY 1"
            assert "VectorAggregate" in providers(session, sql), key
            check_same(session, sql)
