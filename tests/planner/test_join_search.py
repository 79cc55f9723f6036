"""Plans that a low estimate cannot ruin, and plans for few rows that keep PostgreSQL's nodes."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

#: Estimated at one row of 1,000.
CORRELATED = "t0.a = 1 AND t0.b + 0 = 1 AND t0.c + 0 = 1"


@pytest.fixture(autouse=True)
def linked_rows(session):
    ok(session, "DROP TABLE v, h")
    for name, method in ("v", "columnar"), ("h", "heap"):
        ok(session, f"""CREATE TABLE {name} USING {method} AS SELECT id, id * 7919 % 50000 AS next, id % 50 AS a, id % 50 AS b, id % 50 AS c
            FROM generate_series(1, 50000) id; ALTER TABLE {name} ADD PRIMARY KEY (id); ANALYZE {name}""")


def chain(length, condition, join="JOIN"):
    joins = " ".join(f"{join} $t t{number + 1} ON t{number + 1}.id = t{number}.next" for number in range(length))
    return f"SELECT count(*), sum(t{length}.a) FROM $t t0 {joins} WHERE {condition}"


def names(session, sql):
    return [node.get("Custom Plan Provider", node["Node Type"]) for node in nodes(session, sql.replace("$t", "v"))]


def test_loops_follow_lookups_but_not_scans(session):
    assert names(session, chain(4, CORRELATED)).count("VectorJoin") == 4
    assert names(session, chain(4, "t0.id = 5")).count("Nested Loop") == 4


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN"])
@pytest.mark.parametrize("mode", [{}, PARALLEL, {"join_collapse_limit": 20, "from_collapse_limit": 20}])
def test_many_tables(session, join, mode):
    configure(session, mode)
    check_same(session, chain(13, CORRELATED, join))
    check_same(session, chain(10, f"{CORRELATED} AND x.id < 3 AND y.id = 9", join).replace("FROM", "FROM $t x, $t y,"))


def test_subqueries_over_arrays_are_not_vectorized(session):
    for value in ("ARRAY(SELECT unnest(ARRAY[a, 1]) INTERSECT SELECT unnest(ARRAY[b, 2]))", "(SELECT array_agg(x ORDER BY x) FROM unnest(ARRAY[a, id]) x)"):
        assert "VectorAggregate" not in names(session, f"WITH r AS MATERIALIZED (TABLE v) SELECT {value} FROM r")
